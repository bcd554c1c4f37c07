/* The compiler's portable vectors: eight floats with AVX2, else four, as SSE2 and NEON have. */
#pragma once

#include <string.h>

#include "call.h"

#define INLINE static inline __attribute__((always_inline))

/* Shuffles are fast within four lanes. A pattern lists four of the lanes 0-3 of `a` and 4-7 of `b`; with eight lanes
 * it is applied to both halves. */
#ifdef __AVX2__
#define LANES 8
#define LOWER(lane) ((lane) < 4 ? (lane) : (lane) + 4)
#define PATTERN(i, j, k, l) \
    LOWER(i), LOWER(j), LOWER(k), LOWER(l), LOWER(i) + 4, LOWER(j) + 4, LOWER(k) + 4, LOWER(l) + 4
#else
#define LANES 4
#define PATTERN(i, j, k, l) i, j, k, l
#endif

typedef float Vector __attribute__((vector_size(LANES * sizeof(float))));
typedef int32_t LaneNumbers __attribute__((vector_size(LANES * sizeof(int32_t))));
/* One complex number in each lane. */
typedef struct {
    Vector re, im;
} ComplexVector;

#ifdef __clang__
#define SHUFFLE(a, b, ...) __builtin_shufflevector(a, b, __VA_ARGS__)
#else
#define SHUFFLE(a, b, ...) __builtin_shuffle(a, b, (LaneNumbers){__VA_ARGS__})
#endif

INLINE Vector load(const void *source) {
    Vector vector;
    memcpy(&vector, source, sizeof vector);
    return vector;
}

INLINE void store(void *target, Vector vector) {
    memcpy(target, &vector, sizeof vector);
}

/* With eight lanes, exchanges the upper half of `a` and the lower half of `b`. */
INLINE void exchange_halves(Vector *a, Vector *b) {
#if LANES == 8
    const Vector lower = SHUFFLE(*a, *b, 0, 1, 2, 3, 8, 9, 10, 11);
    *b = SHUFFLE(*a, *b, 4, 5, 6, 7, 12, 13, 14, 15);
    *a = lower;
#else
    (void)a, (void)b;
#endif
}

/* LANES consecutive samples. */
INLINE ComplexVector load_samples(const Sample *source) {
    Vector a = load(source), b = load(source + LANES / 2);
    exchange_halves(&a, &b);
    return (ComplexVector){SHUFFLE(a, b, PATTERN(0, 2, 4, 6)), SHUFFLE(a, b, PATTERN(1, 3, 5, 7))};
}

INLINE void store_samples(Sample *target, ComplexVector z) {
    Vector a = SHUFFLE(z.re, z.im, PATTERN(0, 4, 1, 5)), b = SHUFFLE(z.re, z.im, PATTERN(2, 6, 3, 7));
    exchange_halves(&a, &b);
    store(target, a);
    store(target + LANES / 2, b);
}

/* Transposes a square: first each square of four by four, then their arrangement. */
INLINE void transpose(Vector rows[LANES]) {
    for (int top = 0; top < LANES; top += 4) {
        Vector *row = rows + top;
        const Vector left01 = SHUFFLE(row[0], row[1], PATTERN(0, 4, 1, 5));
        const Vector left23 = SHUFFLE(row[2], row[3], PATTERN(0, 4, 1, 5));
        const Vector right01 = SHUFFLE(row[0], row[1], PATTERN(2, 6, 3, 7));
        const Vector right23 = SHUFFLE(row[2], row[3], PATTERN(2, 6, 3, 7));
        row[0] = SHUFFLE(left01, left23, PATTERN(0, 1, 4, 5));
        row[1] = SHUFFLE(left01, left23, PATTERN(2, 3, 6, 7));
        row[2] = SHUFFLE(right01, right23, PATTERN(0, 1, 4, 5));
        row[3] = SHUFFLE(right01, right23, PATTERN(2, 3, 6, 7));
    }
    for (int row = 4; row < LANES; row++)
        exchange_halves(&rows[row - 4], &rows[row]);
}

INLINE float sum_lanes(Vector a) {
#if LANES == 8
    a += SHUFFLE(a, a, 4, 5, 6, 7, 0, 1, 2, 3);
#endif
    a += SHUFFLE(a, a, PATTERN(2, 3, 0, 1));
    return a[0] + a[1];
}

INLINE ComplexVector plus(ComplexVector a, ComplexVector b) {
    return (ComplexVector){a.re + b.re, a.im + b.im};
}

INLINE ComplexVector minus(ComplexVector a, ComplexVector b) {
    return (ComplexVector){a.re - b.re, a.im - b.im};
}

INLINE ComplexVector times(ComplexVector a, ComplexVector b) {
    return (ComplexVector){a.re * b.re - a.im * b.im, a.re * b.im + a.im * b.re};
}

INLINE ComplexVector times_sample(ComplexVector a, Sample z) {
    return (ComplexVector){a.re * crealf(z) - a.im * cimagf(z), a.re * cimagf(z) + a.im * crealf(z)};
}

INLINE ComplexVector times_real(ComplexVector a, float factor) {
    return (ComplexVector){a.re * factor, a.im * factor};
}

INLINE ComplexVector times_j(ComplexVector a) {
    return (ComplexVector){-a.im, a.re};
}

/* For a vector of samples as they lie in memory: (re, im) becomes (-im, re). */
INLINE Vector interleaved_times_j(Vector a) {
    const Vector negative = -a;
    const Vector conjugate = SHUFFLE(a, negative, PATTERN(0, 5, 2, 7));
    return SHUFFLE(conjugate, conjugate, PATTERN(1, 0, 3, 2));
}
