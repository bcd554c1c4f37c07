/* Forward DFTs in single precision: X[k] = Σ x[n]·W^{nk} with W = e^{-j2π/N}.
 *
 * Any length takes O(N log N), and those of `scipy.fft.next_fast_len` are the fastest. A plan belongs to its call, so
 * threads share nothing.
 */
#pragma once

#include "vectors.h"

typedef struct RowFft RowFft;
typedef struct LaneFft LaneFft;
/* The real and imaginary parts of a window. `im` is NULL for a real window, and both are NULL for none. */
typedef struct {
    const float *re, *im;
} Window;

const RowFft *plan_row_fft(Call *call, Size length);
/* Transforms each row of a matrix (count, length) in place. */
void fft_rows(const RowFft *plan, Sample *matrix, Size count);
/* spectrum = DFT(x·window) of one row, in fewer passes over the samples. */
void windowed_fft(const RowFft *plan, Sample *spectrum, const Sample *x, Window window);

const LaneFft *plan_lane_fft(Call *call, Size length);
/* Transforms each column of a matrix (length, width) in place. The width is a multiple of LANES. */
void fft_columns(const LaneFft *plan, Sample *matrix, Size width);
