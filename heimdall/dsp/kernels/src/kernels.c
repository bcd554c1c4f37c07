/* The list of all kernels. Each has the name of its twin in Python. */
#include <string.h>

#include "call.h"

#define KERNELS(X) \
    X(ambiguity_peaks) \
    X(band_levels) \
    X(block_spectra) \
    X(closure_statistics) \
    X(common_spectrum) \
    X(fit_pairs) \
    X(free_phases) \
    X(lag_slopes) \
    X(mean_spectra) \
    X(mixing_windows) \
    X(normalise_groups) \
    X(padded_fft) \
    X(pair_coherences) \
    X(pooled_power) \
    X(scale_codes) \
    X(step_statistics) \
    X(track_phases) \
    X(weighted_cells) \
    X(whitened_baseband)

#define DECLARE(kernel) Kernel kernel;
KERNELS(DECLARE)

#define RETURN_IF_NAMED(kernel) \
    if (strcmp(name, #kernel) == 0) \
        return kernel;

Kernel *find_kernel(const char *name) {
    KERNELS(RETURN_IF_NAMED)
    return NULL;
}
