/* See arrays.h. Each loop over whole vectors is followed by one over the values that are left. */
#include "arrays.h"

enum { FINE_PHASORS = 32 };

void fill_phasors(Sample *out, double start, double step, Size length) {
    /* A short series, times each phasor of a coarse one. Both advance in double precision. */
    const Complex fine_step = phasor(step);
    Sample fine[FINE_PHASORS];
    Complex coarse = phasor(start), coarse_step = 1;
    for (Size i = 0; i < FINE_PHASORS; i++) {
        fine[i] = (Sample)coarse_step;
        coarse_step *= fine_step;
    }
    for (Size first = 0; first < length; first += FINE_PHASORS) {
        scale(out + first, fine, (Sample)coarse, smaller(FINE_PHASORS, length - first));
        coarse *= coarse_step;
    }
}

void multiply(Sample *out, const Sample *x, const Sample *factors, Size length) {
    Size i = 0;
    /* x·w = x·Re w + jx·Im w */
    for (; i + SAMPLES_PER_VECTOR <= length; i += SAMPLES_PER_VECTOR) {
        const Vector value = load(x + i), factor = load(factors + i);
        const Vector re = SHUFFLE(factor, factor, PATTERN(0, 0, 2, 2));
        const Vector im = SHUFFLE(factor, factor, PATTERN(1, 1, 3, 3));
        store(out + i, value * re + interleaved_times_j(value) * im);
    }
    for (; i < length; i++)
        out[i] = x[i] * factors[i];
}

void multiply_by_reals(Sample *out, const Sample *x, const float *factors, Size length) {
    Size i = 0;
    for (; i + LANES <= length; i += LANES) {
        const Vector factor = load(factors + i);
        Vector first = SHUFFLE(factor, factor, PATTERN(0, 0, 1, 1));
        Vector second = SHUFFLE(factor, factor, PATTERN(2, 2, 3, 3));
        exchange_halves(&first, &second);
        store(out + i, load(x + i) * first);
        store(out + i + SAMPLES_PER_VECTOR, load(x + i + SAMPLES_PER_VECTOR) * second);
    }
    for (; i < length; i++)
        out[i] = x[i] * factors[i];
}

void conjugate(Sample *out, const Sample *x, Size length) {
    for (Size i = 0; i < length; i++)
        out[i] = conjf(x[i]);
}

void copy_wrapped(Sample *out, const Sample *x, Size period, Size first, Size length) {
    for (Size done = 0, source = wrapped(first, period); done < length; source = 0) {
        const Size count = smaller(length - done, period - source);
        memcpy(out + done, x + source, count * sizeof *x);
        done += count;
    }
}

void copy_padded(Sample *out, const Sample *x, Size length, Size padded_length) {
    memcpy(out, x, length * sizeof *x);
    memset(out + length, 0, (padded_length - length) * sizeof *x);
}

void fill_power(float *out, const Sample *x, Size length) {
    memset(out, 0, length * sizeof *out);
    add_power(out, x, length);
}

void add_power(float *total, const Sample *x, Size length) {
    Size i = 0;
    for (; i + LANES <= length; i += LANES) {
        const ComplexVector value = load_samples(x + i);
        store(total + i, load(total + i) + value.re * value.re + value.im * value.im);
    }
    for (; i < length; i++)
        total[i] += crealf(x[i]) * crealf(x[i]) + cimagf(x[i]) * cimagf(x[i]);
}

Size argmax(const float *values, Size length, Size stride) {
    Size best = 0;
    float greatest = values[0];
    for (Size i = 1; i < length; i++) {
        if (values[i * stride] > greatest) {
            greatest = values[i * stride];
            best = i;
        }
    }
    return best;
}

/* Moves the values below the pivot, or all that are not above it, to the front, and returns their number. */
INLINE Size partition(float *values, Size length, float pivot, bool with_equal) {
    Size front = 0;
    for (Size i = 0; i < length; i++) {
        const float value = values[i];
        values[i] = values[front];
        values[front] = value;
        front += with_equal ? !(value > pivot) : value < pivot;
    }
    return front;
}

float select_rank(float *values, Size length, Size rank) {
    /* Quickselect. NaN counts as equal to everything, so each round removes at least the pivot. */
    while (true) {
        const float pivot = values[rank];
        const Size below = partition(values, length, pivot, false);
        if (rank < below) {
            length = below;
            continue;
        }
        const Size not_above = below + partition(values + below, length - below, pivot, true);
        if (rank < not_above)
            return pivot;
        values += not_above;
        length -= not_above;
        rank -= not_above;
    }
}
