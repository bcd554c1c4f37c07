/* The kernels of heimdall/dsp/spectra.py. */
#include "arrays.h"
#include "fft.h"

void padded_fft(Call *call) {
    Size rows = ANY, length = ANY;
    const Sample *const *iq = input_rows(call, "iq", &rows, &length);
    const Size n_fft = input_integer(call, "n_fft", length, MAX_SIZE);
    Sample *spectra = OUTPUT(call, COMPLEX64, rows, n_fft);
    release_gil(call);

    const RowFft *plan = plan_row_fft(call, n_fft);
    for (Size row = 0; row < rows; row++) {
        copy_padded(spectra + row * n_fft, iq[row], length, n_fft);
        fft_rows(plan, spectra + row * n_fft, 1);
    }
}

void pooled_power(Call *call) {
    Size receivers = ANY, length = ANY, n_fft = ANY;
    const Sample *const *iq = input_rows(call, "iq", &receivers, &length);
    const float *window = INPUT(call, "window", FLOAT32, &n_fft);
    const Size hop = input_integer(call, "hop", 1, MAX_SIZE);
    require(call, length >= n_fft, "iq is shorter than the window");
    const Size frames = (length - n_fft) / hop + 1;
    const Size pooled = input_integer(call, "pooled", 1, frames);
    const Size rows = frames / pooled;
    float *power = OUTPUT(call, FLOAT32, receivers, rows, n_fft);
    release_gil(call);

    const RowFft *plan = plan_row_fft(call, n_fft);
    Sample *spectrum = SCRATCH(call, Sample, n_fft);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        for (Size row = 0; row < rows; row++) {
            /* P[k] = Σ over the row's frames of |DFT(window·frame)[k]|² */
            float *total = memset(power + (receiver * rows + row) * n_fft, 0, n_fft * sizeof *power);
            for (Size frame = row * pooled; frame < (row + 1) * pooled; frame++) {
                windowed_fft(plan, spectrum, iq[receiver] + frame * hop, (Window){window, NULL});
                add_power(total, spectrum, n_fft);
            }
        }
    }
}
