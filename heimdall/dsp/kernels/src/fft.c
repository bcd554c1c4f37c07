/* See fft.h. Everything is built on LaneFft, which computes one DFT in each lane of the vectors. */
#include "fft.h"
#include "arrays.h"

/* --- Butterflies: DFTs of a few points, in place --- */

enum { MAX_RADIX = 11, MAX_PASSES = 32 };

INLINE void butterfly2(ComplexVector x[2]) {
    const ComplexVector difference = minus(x[0], x[1]);
    x[0] = plus(x[0], x[1]);
    x[1] = difference;
}

INLINE void butterfly4(ComplexVector x[4]) {
    const ComplexVector even_sum = plus(x[0], x[2]), even_difference = minus(x[0], x[2]);
    const ComplexVector odd_sum = plus(x[1], x[3]), odd_difference = times_j(minus(x[1], x[3]));
    x[0] = plus(even_sum, odd_sum);
    x[1] = minus(even_difference, odd_difference);
    x[2] = minus(even_sum, odd_sum);
    x[3] = plus(even_difference, odd_difference);
}

INLINE void butterfly8(ComplexVector x[8]) {
    const float root_half = 0.70710678f;
    ComplexVector even[4] = {x[0], x[2], x[4], x[6]}, odd[4] = {x[1], x[3], x[5], x[7]};
    butterfly4(even);
    butterfly4(odd);
    /* X[k], X[k + 4] = even[k] ± W^k·odd[k], with W = (1 - j)/√2 */
    odd[1] = times_real(minus(odd[1], times_j(odd[1])), root_half);
    odd[2] = times_real(times_j(odd[2]), -1);
    odd[3] = times_real(plus(odd[3], times_j(odd[3])), -root_half);
    for (int k = 0; k < 4; k++) {
        x[k] = plus(even[k], odd[k]);
        x[k + 4] = minus(even[k], odd[k]);
    }
}

INLINE void odd_butterfly(int radix, ComplexVector x[], const Sample roots[]) {
    const ComplexVector first = x[0];
    ComplexVector sums[MAX_RADIX], differences[MAX_RADIX];
    for (int n = 1; n <= radix / 2; n++) {
        sums[n] = plus(x[n], x[radix - n]);
        differences[n] = minus(x[n], x[radix - n]);
        x[0] = plus(x[0], sums[n]);
    }
    /* X[±k] = x[0] + Σ (x[n] + x[-n])·Re W^{nk} ± j·Σ (x[n] - x[-n])·Im W^{nk} */
    for (int k = 1; k <= radix / 2; k++) {
        ComplexVector cosines = plus(first, times_real(sums[1], crealf(roots[k])));
        ComplexVector sines = times_real(differences[1], cimagf(roots[k]));
        for (int n = 2; n <= radix / 2; n++) {
            cosines = plus(cosines, times_real(sums[n], crealf(roots[n * k % radix])));
            sines = plus(sines, times_real(differences[n], cimagf(roots[n * k % radix])));
        }
        x[k] = plus(cosines, times_j(sines));
        x[radix - k] = minus(cosines, times_j(sines));
    }
}

/* Good and Thomas: a radix of twice an odd p needs no twiddles. With indices modulo the radix,
 *
 *     X[k] = Σ_n (x[2n] + (-1)^k·x[2n + p])·e^{-j2πnk/p} */
INLINE void twice_odd_butterfly(int radix, ComplexVector x[], const Sample roots[]) {
    const int odd = radix / 2;
    ComplexVector sums[MAX_RADIX], differences[MAX_RADIX];
    Sample odd_roots[MAX_RADIX];
    for (int n = 0; n < odd; n++) {
        sums[n] = plus(x[2 * n], x[(2 * n + odd) % radix]);
        differences[n] = minus(x[2 * n], x[(2 * n + odd) % radix]);
        odd_roots[n] = roots[2 * n];
    }
    odd_butterfly(odd, sums, odd_roots);
    odd_butterfly(odd, differences, odd_roots);
#pragma GCC unroll 10
    for (int k = 0; k < radix; k++)
        x[k] = k % 2 == 0 ? sums[k % odd] : differences[k % odd];
}

/* --- Stockham's algorithm, which needs no reordering --- */

/* A pass divides each of `stride` interleaved DFTs into `radix` DFTs of `rest` points:
 *
 *     y[q + stride·(radix·m + k)] = W^{stride·m·k} · Σ_n x[q + stride·(m + rest·n)]·e^{-j2πnk/radix} */
typedef struct {
    Size radix, stride, rest;
} Pass;

/* What Bluestein's algorithm needs for a pass whose radix has only prime factors above MAX_RADIX. */
typedef struct {
    const LaneFft *padded; /* at least 2·radix - 1 points, so that its circular convolution does not wrap */
    Sample *chirp;         /* c[n] = e^{-jπn²/radix} */
    Sample *filter;        /* the padded DFT of c*[n] for |n| < radix, divided by its length */
} Bluestein;

struct LaneFft {
    Size length;
    int pass_count;
    Pass passes[MAX_PASSES];
    Sample *roots; /* W^k */
    ComplexVector *input, *spare;
    Bluestein bluestein; /* for the last pass, if it has no butterfly */
};

static const ComplexVector *fft_lanes(const LaneFft *plan, ComplexVector *x);

/* The radix is a constant at each call, so that the compiler unrolls the loops over it. */
INLINE void fast_pass(int radix, Pass pass, const Sample *roots, const ComplexVector *restrict x,
                      ComplexVector *restrict y) {
    Sample butterfly_roots[MAX_RADIX];
    for (int n = 0; n < radix; n++)
        butterfly_roots[n] = roots[n * pass.stride * pass.rest];
    for (Size m = 0; m < pass.rest; m++) {
        for (Size q = 0; q < pass.stride; q++) {
            ComplexVector points[MAX_RADIX];
#pragma GCC unroll 11
            for (int n = 0; n < radix; n++) {
                const ComplexVector *source = &x[q + pass.stride * (m + pass.rest * n)];
                points[n] = (ComplexVector){source->re, source->im};
            }
            if (radix == 2)
                butterfly2(points);
            else if (radix == 4)
                butterfly4(points);
            else if (radix == 8)
                butterfly8(points);
            else if (radix % 2 == 0)
                twice_odd_butterfly(radix, points, butterfly_roots);
            else
                odd_butterfly(radix, points, butterfly_roots);
#pragma GCC unroll 11
            for (int k = 0; k < radix; k++) {
                if (m > 0 && k > 0)
                    points[k] = times_sample(points[k], roots[pass.stride * m * k]);
                y[q + pass.stride * (radix * m + k)] = (ComplexVector){points[k].re, points[k].im};
            }
        }
    }
}

/* The last pass of a length with larger prime factors. Here `rest` is 1. Since 2nk = n² + k² - (k - n)², the DFT is
 * a convolution, which two DFTs of a fast length compute (Bluestein):
 *
 *     X[k] = c[k] · Σ_n (x[n]·c[n])·c*[k - n] */
static void bluestein_pass(Pass pass, const Bluestein *plan, const ComplexVector *x, ComplexVector *y) {
    const Size length = plan->padded->length;
    ComplexVector *input = plan->padded->input;
    for (Size q = 0; q < pass.stride; q++) {
        for (Size n = 0; n < pass.radix; n++)
            input[n] = times_sample(x[q + pass.stride * n], plan->chirp[n]);
        memset(input + pass.radix, 0, (size_t)(length - pass.radix) * sizeof *input);
        const ComplexVector *spectrum = fft_lanes(plan->padded, input);
        for (Size k = 0; k < length; k++)
            input[k] = times_sample(spectrum[k], plan->filter[k]);
        /* A forward DFT in place of the inverse one gives the convolution in reverse order. */
        const ComplexVector *reversed = fft_lanes(plan->padded, input);
        for (Size k = 0; k < pass.radix; k++)
            y[q + pass.stride * k] = times_sample(reversed[k ? length - k : 0], plan->chirp[k]);
    }
}

static Size next_radix(Size length) {
    static const Size radices[] = {8, 10, 6, 4, 5, 3, 2, 7, 11};
    if (length == 16)
        return 4; /* 4·4 is faster than 8·2. */
    for (size_t i = 0; i < sizeof radices / sizeof *radices; i++)
        if (length % radices[i] == 0)
            return radices[i];
    return length;
}

/* out[k·stride] = e^{j2πk·step}, each rounded only once */
static void fill_roots(Sample *out, double step, Size count, Size stride) {
    const Complex factor = phasor(step);
    Complex root = 1;
    for (Size k = 0; k < count; k++) {
        out[k * stride] = (Sample)root;
        root *= factor;
    }
}

static Bluestein plan_bluestein(Call *call, Size radix) {
    Size length = 1;
    while (length < 2 * radix - 1)
        length *= 2;
    const LaneFft *padded = plan_lane_fft(call, length);
    Sample *chirp = SCRATCH(call, Sample, radix), *filter = SCRATCH(call, Sample, length);
    memset(padded->input, 0, (size_t)length * sizeof *padded->input);
    for (Size n = 0; n < radix; n++) {
        chirp[n] = (Sample)phasor(-(double)(n * n % (2 * radix)) / (2 * radix));
        const ComplexVector tap = {.re = {crealf(chirp[n])}, .im = {-cimagf(chirp[n])}}; /* in the first lane */
        padded->input[n] = padded->input[n ? length - n : 0] = tap;
    }
    const ComplexVector *spectrum = fft_lanes(padded, padded->input);
    for (Size k = 0; k < length; k++)
        filter[k] = (spectrum[k].re[0] + I * spectrum[k].im[0]) / (float)length;
    return (Bluestein){padded, chirp, filter};
}

const LaneFft *plan_lane_fft(Call *call, Size length) {
    LaneFft *plan = ZEROS(call, LaneFft, 1);
    plan->length = length;
    plan->input = SCRATCH(call, ComplexVector, length);
    plan->spare = SCRATCH(call, ComplexVector, length);
    plan->roots = SCRATCH(call, Sample, length);
    fill_roots(plan->roots, -1.0 / length, length, 1);
    for (Size rest = length; rest > 1;) {
        const Size radix = next_radix(rest);
        plan->passes[plan->pass_count++] = (Pass){radix, length / rest, rest / radix};
        if (radix > MAX_RADIX)
            plan->bluestein = plan_bluestein(call, radix);
        rest /= radix;
    }
    return plan;
}

/* Transforms `x`, which it overwrites. The result is in `x` or in the plan's spare memory. */
static const ComplexVector *fft_lanes(const LaneFft *plan, ComplexVector *x) {
    ComplexVector *y = plan->spare;
    for (int index = 0; index < plan->pass_count; index++) {
        const Pass pass = plan->passes[index];
        switch (pass.radix) {
        case 2: fast_pass(2, pass, plan->roots, x, y); break;
        case 3: fast_pass(3, pass, plan->roots, x, y); break;
        case 4: fast_pass(4, pass, plan->roots, x, y); break;
        case 5: fast_pass(5, pass, plan->roots, x, y); break;
        case 6: fast_pass(6, pass, plan->roots, x, y); break;
        case 7: fast_pass(7, pass, plan->roots, x, y); break;
        case 8: fast_pass(8, pass, plan->roots, x, y); break;
        case 10: fast_pass(10, pass, plan->roots, x, y); break;
        case 11: fast_pass(11, pass, plan->roots, x, y); break;
        default: bluestein_pass(pass, &plan->bluestein, x, y);
        }
        ComplexVector *written = y;
        y = x;
        x = written;
    }
    return x;
}

static const Window NO_WINDOW = {NULL, NULL};

/* --- Columns: neighbouring columns share a vector --- */

enum { NEXT_STRIP = 2 * LANES - 1, SMALL_MATRIX = 4096 /* samples: 32 KiB */ };

/* The processor does not foresee the steps down a matrix. A prefetch beyond an array has no effect. */
INLINE void prefetch(const Sample *x, Size ahead) {
    __builtin_prefetch((const void *)((uintptr_t)x + ahead * sizeof *x));
}

INLINE ComplexVector load_windowed(const Sample *x, Window window, Size index, Size ahead) {
    prefetch(x + index, ahead);
    const ComplexVector value = load_samples(x + index);
    if (window.im)
        return times(value, (ComplexVector){load(window.re + index), load(window.im + index)});
    if (window.re)
        return (ComplexVector){value.re * load(window.re + index), value.im * load(window.re + index)};
    return value;
}

/* The DFTs of LANES columns, from `column` on. */
INLINE const ComplexVector *column_spectra(const LaneFft *plan, const Sample *matrix, Window window, Size column,
                                           Size width) {
    const Size length = plan->length;
    ComplexVector *input = plan->input;
    /* What is read next: the samples after a small matrix, or else the next columns. */
    const Size ahead = length * width <= SMALL_MATRIX ? length * width : NEXT_STRIP;
    if (length == 8) { /* The most frequent height fits into the registers. */
        ComplexVector points[8];
#pragma GCC unroll 8
        for (int n = 0; n < 8; n++)
            points[n] = load_windowed(matrix, window, n * width + column, ahead);
        butterfly8(points);
        for (int k = 0; k < 8; k++)
            input[k] = (ComplexVector){points[k].re, points[k].im};
        return input;
    }
    for (Size n = 0; n < length; n++)
        input[n] = load_windowed(matrix, window, n * width + column, ahead);
    return fft_lanes(plan, input);
}

static void store_columns(Sample *columns, Size width, const ComplexVector *values, Size length) {
    for (Size k = 0; k < length; k++) {
        prefetch(columns + k * width, NEXT_STRIP);
        store_samples(columns + k * width, values[k]);
    }
}

void fft_columns(const LaneFft *plan, Sample *matrix, Size width) {
    for (Size first = 0; first < width; first += LANES)
        store_columns(matrix + first, width, column_spectra(plan, matrix, NO_WINDOW, first, width), plan->length);
}

/* --- Rows --- */

/* A long row is folded into a matrix (height, width), and transformed by Bailey's four steps. They fill all lanes
 * and stay in the cache:
 *
 *     X[k + height·l] = Σ_c e^{-j2πcl/width} · W^{ck} · Σ_r x[width·r + c]·e^{-j2πrk/height}
 *
 * Rows that cannot be folded into at least LANES by LANES get one lane each instead. */
struct RowFft {
    Size length;
    const LaneFft *unfolded; /* NULL if rows are folded */
    const LaneFft *down, *across;
    Sample *strip_twiddles;       /* W^{ck} for the first column c of each strip: (strips of the width, height) */
    ComplexVector *lane_twiddles; /* W^{lane·k}: (height) */
    ComplexVector *transposed;    /* (strips of the height, width) */
};

/* Strips of LANES rows or columns cover a side of the matrix. The last may overlap its neighbour. */
INLINE Size strip_count(Size side) {
    return (side + LANES - 1) / LANES;
}

INLINE Size strip_start(Size strip, Size side) {
    return smaller(strip * LANES, side - LANES);
}

static int pass_count(Size length) {
    int count = 0;
    for (; length > 1; count++)
        length /= next_radix(length);
    return count;
}

/* Work of the DFTs along one side, in passes over a vector. */
static double side_cost(Size side, Size other_side) {
    const double moving = 1.5;       /* Loading, transposing and storing take about as long as this many passes. */
    const double cached_side = 1024; /* Longer DFTs leave the fastest caches, which counts as a further pass. */
    return (double)(strip_count(other_side) * side) * (pass_count(side) + moving + side / cached_side);
}

/* The height of the cheapest folding, or 0 if there is none. */
static Size folded_height(Size length) {
    Size best = 0;
    double least_cost = INFINITY;
    for (Size height = LANES; height * height <= length; height++) {
        if (length % height != 0)
            continue;
        const double cost = side_cost(height, length / height) + side_cost(length / height, height);
        if (cost < least_cost) {
            least_cost = cost;
            best = height;
        }
    }
    return best;
}

const RowFft *plan_row_fft(Call *call, Size length) {
    RowFft *plan = ZEROS(call, RowFft, 1);
    plan->length = length;
    const Size height = folded_height(length);
    if (height == 0) {
        plan->unfolded = plan_lane_fft(call, length);
        return plan;
    }
    const Size width = length / height;
    plan->transposed = SCRATCH(call, ComplexVector, strip_count(height), width);
    plan->down = plan_lane_fft(call, height);
    plan->across = plan_lane_fft(call, width);

    plan->strip_twiddles = SCRATCH(call, Sample, strip_count(width), height);
    for (Size strip = 0; strip < strip_count(width); strip++)
        fill_roots(plan->strip_twiddles + strip * height, -(double)strip_start(strip, width) / length, height, 1);

    Sample *by_lane = SCRATCH(call, Sample, height, LANES);
    for (int lane = 0; lane < LANES; lane++)
        fill_roots(by_lane + lane, -(double)lane / length, height, LANES);
    plan->lane_twiddles = SCRATCH(call, ComplexVector, height);
    for (Size k = 0; k < height; k++)
        plan->lane_twiddles[k] = load_samples(by_lane + k * LANES);
    return plan;
}

/* `spectrum` may be `x`. */
static void fft_folded(const RowFft *plan, Sample *spectrum, const Sample *x, Window window) {
    const Size height = plan->down->length, width = plan->across->length;
    for (Size column_strip = 0; column_strip < strip_count(width); column_strip++) {
        const Size column = strip_start(column_strip, width);
        const ComplexVector *spectra = column_spectra(plan->down, x, window, column, width);
        const Sample *twiddles = plan->strip_twiddles + column_strip * height;
        /* Multiply by W^{ck}, and transpose square by square, so that each lane holds one k. */
        for (Size row_strip = 0; row_strip < strip_count(height); row_strip++) {
            Vector re[LANES], im[LANES];
#pragma GCC unroll 8
            for (int lane = 0; lane < LANES; lane++) {
                const Size k = strip_start(row_strip, height) + lane;
                const ComplexVector value = times(times_sample(spectra[k], twiddles[k]), plan->lane_twiddles[k]);
                re[lane] = value.re;
                im[lane] = value.im;
            }
            transpose(re);
            transpose(im);
            for (int lane = 0; lane < LANES; lane++)
                plan->transposed[row_strip * width + column + lane] = (ComplexVector){re[lane], im[lane]};
        }
    }
    for (Size row_strip = 0; row_strip < strip_count(height); row_strip++) {
        const ComplexVector *spectra = fft_lanes(plan->across, plan->transposed + row_strip * width);
        store_columns(spectrum + strip_start(row_strip, height), height, spectra, width);
    }
}

/* Transforms up to LANES rows at once. */
static void fft_unfolded(const LaneFft *plan, Sample *matrix, Size count) {
    Sample *rows[LANES], column[LANES];
    for (int lane = 0; lane < LANES; lane++)
        rows[lane] = matrix + smaller(lane, count - 1) * plan->length;
    for (Size n = 0; n < plan->length; n++) {
        for (int lane = 0; lane < LANES; lane++)
            memcpy(&column[lane], &rows[lane][n], sizeof(Sample));
        plan->input[n] = load_samples(column);
    }
    const ComplexVector *spectra = fft_lanes(plan, plan->input);
    for (Size k = 0; k < plan->length; k++) {
        store_samples(column, spectra[k]);
        for (int lane = 0; lane < LANES; lane++)
            memcpy(&rows[lane][k], &column[lane], sizeof(Sample));
    }
}

void fft_rows(const RowFft *plan, Sample *matrix, Size count) {
    if (plan->unfolded) {
        for (Size row = 0; row < count; row += LANES)
            fft_unfolded(plan->unfolded, matrix + row * plan->length, count - row);
    } else {
        for (Size row = 0; row < count; row++)
            fft_folded(plan, matrix + row * plan->length, matrix + row * plan->length, NO_WINDOW);
    }
}

void windowed_fft(const RowFft *plan, Sample *spectrum, const Sample *x, Window window) {
    if (plan->unfolded) {
        for (Size n = 0; n < plan->length; n++)
            spectrum[n] = x[n] * (window.re[n] + I * (window.im ? window.im[n] : 0));
        fft_unfolded(plan->unfolded, spectrum, 1);
    } else {
        fft_folded(plan, spectrum, x, window);
    }
}
