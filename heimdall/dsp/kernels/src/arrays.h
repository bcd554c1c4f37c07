/* Arithmetic on numbers and arrays that several kernels share. */
#pragma once

#include <math.h>

#include "vectors.h"

#define TWO_PI 6.283185307179586

enum {
    SAMPLES_PER_VECTOR = LANES / 2,
    /* Sums are kept in single precision for this many terms only, so that long sums stay accurate. */
    PARTIAL_SUM = 512,
};

/* These three keep a NaN in `value`, as numpy does. */
INLINE double at_least(double value, double least) {
    return value < least ? least : value;
}

INLINE double at_most(double value, double most) {
    return value > most ? most : value;
}

INLINE double clipped(double value, double least, double most) {
    return at_most(at_least(value, least), most);
}

INLINE Size smaller(Size a, Size b) {
    return a < b ? a : b;
}

/* index mod length, from 0 to length - 1 */
INLINE Size wrapped(Size index, Size length) {
    const Size rest = index % length;
    return rest < 0 ? rest + length : rest;
}

INLINE double square(double x) {
    return x * x;
}

INLINE double power_of(Complex z) {
    return square(creal(z)) + square(cimag(z));
}

INLINE double magnitude_of(Complex z) {
    return sqrt(power_of(z));
}

/* e^{j2π·turns} */
INLINE Complex phasor(double turns) {
    return cos(TWO_PI * turns) + I * sin(TWO_PI * turns);
}

/* The same in single precision, which is faster. */
INLINE Sample single_phasor(double turns) {
    const float angle = (float)(TWO_PI * (turns - rint(turns)));
    return cosf(angle) + I * sinf(angle);
}

/* out[i] = e^{j2π(start + i·step)} */
void fill_phasors(Sample *out, double start, double step, Size length);

/* In these three, `out` may be `x`. */
void multiply(Sample *out, const Sample *x, const Sample *factors, Size length);
void multiply_by_reals(Sample *out, const Sample *x, const float *factors, Size length);
void conjugate(Sample *out, const Sample *x, Size length);

/* out[i] = x[(first + i) mod period] */
void copy_wrapped(Sample *out, const Sample *x, Size period, Size first, Size length);
/* Copies `length` samples, and fills up to `padded_length` with zeros. */
void copy_padded(Sample *out, const Sample *x, Size length, Size padded_length);

/* out[i] = |x[i]|² */
void fill_power(float *out, const Sample *x, Size length);
/* total[i] += |x[i]|² */
void add_power(float *total, const Sample *x, Size length);

/* The following are inline, because they run for each cell, on a few values. */

/* out[i] = x[i]·factor */
INLINE void scale(Sample *out, const Sample *x, Sample factor, Size length) {
    Size i = 0;
    for (; i + SAMPLES_PER_VECTOR <= length; i += SAMPLES_PER_VECTOR) {
        const Vector value = load(x + i);
        store(out + i, value * crealf(factor) + interleaved_times_j(value) * cimagf(factor));
    }
    for (; i < length; i++)
        out[i] = x[i] * factor;
}

/* Σ conj(a[i])·b[i] */
INLINE Complex dot(const Sample *a, const Sample *b, Size length) {
    Complex total = 0;
    Size i = 0;
    /* With samples taken as pairs of reals, the real part is Σ a·b, and the imaginary part is Σ (ja)·b.
     * The signs of ja are applied after the sum. */
    while (i + LANES <= length) {
        Vector re[2] = {{0}, {0}}, im[2] = {{0}, {0}};
        for (const Size stop = smaller(i + PARTIAL_SUM, length); i + LANES <= stop; i += LANES) {
            for (int half = 0; half < 2; half++) {
                const Vector left = load(a + i + half * SAMPLES_PER_VECTOR);
                const Vector right = load(b + i + half * SAMPLES_PER_VECTOR);
                re[half] += left * right;
                im[half] += left * SHUFFLE(right, right, PATTERN(1, 0, 3, 2));
            }
        }
        total += sum_lanes(re[0] + re[1]) + I * sum_lanes(interleaved_times_j(im[0] + im[1]));
    }
    for (; i < length; i++)
        total += conjf(a[i]) * b[i];
    return total;
}

/* Σ a[i]·b[i] */
INLINE double real_dot(const float *a, const float *b, Size length) {
    double total = 0;
    Size i = 0;
    while (i + LANES <= length) {
        Vector sum = {0};
        for (const Size stop = smaller(i + PARTIAL_SUM, length); i + LANES <= stop; i += LANES)
            sum += load(a + i) * load(b + i);
        total += sum_lanes(sum);
    }
    for (; i < length; i++)
        total += a[i] * b[i];
    return total;
}

/* Σ |x[i]|² */
INLINE double energy(const Sample *x, Size length) {
    return real_dot((const float *)x, (const float *)x, 2 * length);
}

/* Position of the greatest of values that lie `stride` apart. It is below `length` even if they hold NaN. */
Size argmax(const float *values, Size length, Size stride);
/* The value that sorting would put at this rank, from 0. Reorders the values. */
float select_rank(float *values, Size length, Size rank);
