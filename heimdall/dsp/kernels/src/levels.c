/* The kernels of heimdall/dsp/arrival/searching/levels.py. */
#include "arrays.h"

/* A constant that is a share of the values, and so becomes an index. */
static double share_constant(Call *call, const char *name) {
    const double share = constant(call, name);
    require(call, share >= 0 && share < 1, "a quantile must be from 0 to below 1");
    return share;
}

static float quantile(const float *values, Size length, double share, float *scratch) {
    memcpy(scratch, values, length * sizeof *values);
    return select_rank(scratch, length, smaller((Size)(share * length), length - 1));
}

/* out[i] = the n-th highest of rows[r·stride + i] over r. The n highest so far are kept in order. */
static void nth_highest(Call *call, float *out, const float *rows, Size count, Size stride, Size length, Size n) {
    float *highest = SCRATCH(call, float, n, length);
    for (Size i = 0; i < n * length; i++)
        highest[i] = -INFINITY;
    for (Size row = 0; row < count; row++) {
        float *passed_on = memcpy(out, rows + row * stride, length * sizeof *out);
        for (float *kept = highest; kept < highest + n * length; kept += length) {
            for (Size i = 0; i < length; i++) {
                const float old = kept[i], new = passed_on[i];
                kept[i] = old > new ? old : new;
                passed_on[i] = old < new ? old : new;
            }
        }
    }
    memcpy(out, highest + (n - 1) * length, length * sizeof *out);
}

void mean_spectra(Call *call) {
    Size receivers = ANY, rows = ANY, bins = ANY;
    const float *power = INPUT(call, "power", FLOAT32, &receivers, &rows, &bins);
    const double floor_share = share_constant(call, "_FLOOR_QUANTILE");
    const double min_floor = constant(call, "_MIN_FLOOR"), tiny = constant(call, "TINY");
    float *levels = OUTPUT(call, FLOAT32, receivers, bins);
    float *gain = OUTPUT(call, FLOAT32, receivers, 1);
    double *total_power = output_number(call);
    release_gil(call);

    float *scratch = SCRATCH(call, float, bins);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        float *mean = memset(levels + receiver * bins, 0, bins * sizeof *levels);
        for (Size row = 0; row < rows; row++)
            for (Size bin = 0; bin < bins; bin++)
                mean[bin] += power[(receiver * rows + row) * bins + bin];
        for (Size bin = 0; bin < bins; bin++) {
            mean[bin] /= (float)rows;
            *total_power += mean[bin];
        }
        /* level = mean / noise floor */
        const double lowest = at_least(min_floor * mean[argmax(mean, bins, 1)], tiny);
        gain[receiver] = (float)(1 / at_least(quantile(mean, bins, floor_share, scratch), lowest));
        for (Size bin = 0; bin < bins; bin++)
            mean[bin] *= gain[receiver];
    }
}

void common_spectrum(Call *call) {
    Size receivers = ANY, bins = ANY;
    const float *levels = INPUT(call, "levels", FLOAT32, &receivers, &bins);
    const Size needed = smaller(input_integer(call, "needed", 1, MAX_SIZE), receivers);
    const Size reach = input_integer(call, "reach", 0, bins);
    const double floor_share = share_constant(call, "_FLOOR_QUANTILE"), tiny = constant(call, "TINY");
    float *level = OUTPUT(call, FLOAT32, bins);
    float *smooth = OUTPUT(call, FLOAT32, bins);
    double *floor = output_number(call);
    release_gil(call);

    nth_highest(call, level, levels, receivers, bins, bins, needed);
    /* The running median is the middle one of 2·reach + 1 copies, each shifted by a further bin. */
    float *padded = SCRATCH(call, float, bins + 2 * reach);
    for (Size i = 0; i < bins + 2 * reach; i++)
        padded[i] = level[i < reach ? 0 : smaller(i - reach, bins - 1)];
    nth_highest(call, smooth, padded, 2 * reach + 1, 1, bins, reach + 1);
    *floor = at_least(quantile(smooth, bins, floor_share, padded), tiny);
}

void band_levels(Call *call) {
    Size receivers = ANY, rows = ANY, bins = ANY, single = 1;
    const float *power = INPUT(call, "power", FLOAT32, &receivers, &rows, &bins);
    const float *levels = INPUT(call, "levels", FLOAT32, &receivers, &bins);
    const float *gain = INPUT(call, "gain", FLOAT32, &receivers, &single);
    const Size low = input_integer(call, "low", 0, bins - 1);
    const Size width = input_integer(call, "high", low + 1, bins) - low;
    const Size needed = smaller(input_integer(call, "needed", 1, MAX_SIZE), receivers);
    const double steady_line = constant(call, "_STEADY_LINE"), quiet_share = share_constant(call, "_QUIET_QUANTILE");
    float *weights = OUTPUT(call, FLOAT32, receivers, width);
    float *level = OUTPUT(call, FLOAT32, rows);
    double *quiet = output_number(call);
    double *peak = output_number(call);
    release_gil(call);

    float *own_levels = SCRATCH(call, float, receivers, rows), *scratch = SCRATCH(call, float, width + rows);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        /* weight ∝ 1 / max(mean, steady_line·median, 1), with the receiver's gain as their sum */
        const float *mean = levels + receiver * bins + low;
        const double least = at_least(steady_line * quantile(mean, width, 0.5, scratch), 1);
        float *weight = weights + receiver * width;
        double total = 0;
        for (Size bin = 0; bin < width; bin++) {
            weight[bin] = (float)(1 / at_least(mean[bin], least));
            total += weight[bin];
        }
        for (Size bin = 0; bin < width; bin++)
            weight[bin] *= (float)(gain[receiver] / total);
        for (Size row = receiver * rows; row < (receiver + 1) * rows; row++)
            own_levels[row] = (float)real_dot(power + row * bins + low, weight, width);
    }
    nth_highest(call, level, own_levels, receivers, rows, rows, needed);
    *quiet = quantile(level, rows, quiet_share, scratch);
    *peak = level[argmax(level, rows, 1)];
}
