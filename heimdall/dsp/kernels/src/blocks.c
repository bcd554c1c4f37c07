/* The kernels of heimdall/dsp/arrival/searching/blocks.py. */
#include "arrays.h"
#include "fft.h"

void mixing_windows(Call *call) {
    Size receivers = ANY, size = ANY;
    const float *window = INPUT(call, "window", FLOAT32, &size);
    const double *turns = INPUT(call, "turns_per_sample", FLOAT64, &receivers);
    Sample *windows = OUTPUT(call, COMPLEX64, receivers, size);
    release_gil(call);

    /* w[n]·e^{j2πn·turns} */
    for (Size receiver = 0; receiver < receivers; receiver++) {
        Sample *row = windows + receiver * size;
        fill_phasors(row, 0, turns[receiver], size);
        multiply_by_reals(row, row, window, size);
    }
}

void block_spectra(Call *call) {
    Size receivers = ANY, length = ANY, size = ANY;
    const Sample *const *iq = input_rows(call, "iq", &receivers, &length);
    const Sample *windows = INPUT(call, "windows", COMPLEX64, &receivers, &size);
    const Size hop = input_integer(call, "hop", 1, MAX_SIZE);
    const Size first_bin = input_integer(call, "first_bin", -size, size);
    const Size bins = input_integer(call, "bins", 1, size - first_bin);
    require(call, length >= size, "iq is shorter than the windows");
    const Size blocks = (length - size) / hop + 1;
    Sample *spectra = OUTPUT(call, COMPLEX64, receivers, blocks, bins);
    release_gil(call);

    const RowFft *plan = plan_row_fft(call, size);
    Sample *spectrum = SCRATCH(call, Sample, size);
    float *window_re = SCRATCH(call, float, size), *window_im = SCRATCH(call, float, size);
    /* X[k] = DFT(window·block)[first_bin + k] */
    for (Size receiver = 0; receiver < receivers; receiver++) {
        for (Size n = 0; n < size; n++) {
            window_re[n] = crealf(windows[receiver * size + n]);
            window_im[n] = cimagf(windows[receiver * size + n]);
        }
        for (Size block = 0; block < blocks; block++) {
            windowed_fft(plan, spectrum, iq[receiver] + block * hop, (Window){window_re, window_im});
            copy_wrapped(spectra + (receiver * blocks + block) * bins, spectrum, size, first_bin, bins);
        }
    }
}
