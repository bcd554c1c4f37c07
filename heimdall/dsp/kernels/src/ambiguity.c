/* The kernels of heimdall/dsp/arrival/searching/ambiguity.py. */
#include "arrays.h"
#include "fft.h"

void whitened_baseband(Call *call) {
    Size receivers = ANY, length = ANY, bins = ANY;
    const Sample *const *iq = input_rows(call, "iq", &receivers, &length);
    const float *window = INPUT(call, "window", FLOAT32, &length);
    const Size first_bin = input_integer(call, "first_bin", -length, length);
    const float *inside = INPUT(call, "inside", FLOAT32, &bins);
    const Size size = input_integer(call, "size", bins, MAX_SIZE);
    const double rounding = constant(call, "_ROUNDING"), leakage = constant(call, "_LEAKAGE");
    const float tiny = (float)constant(call, "TINY");
    Sample *baseband = OUTPUT(call, COMPLEX64, receivers, size);
    double *filled = OUTPUT(call, FLOAT64, receivers);
    release_gil(call);

    const RowFft *forward = plan_row_fft(call, length), *inverse = plan_row_fft(call, size);
    Sample *spectrum = SCRATCH(call, Sample, length);
    float *power = SCRATCH(call, float, bins), *gain = SCRATCH(call, float, bins);
    const float unitary = 1 / sqrtf((float)size);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        Sample *band = memset(baseband + receiver * size, 0, size * sizeof *baseband);
        multiply_by_reals(spectrum, iq[receiver], window, length);
        const double rounding_level = rounding * sqrt(length * energy(spectrum, length));
        fft_rows(forward, spectrum, 1);
        copy_wrapped(band, spectrum, length, first_bin, bins);
        fill_power(power, band, bins);

        /* X/|X| for the bins above the rounding errors and the leakage, else 0 */
        const float least = (float)at_least(rounding_level, leakage * sqrtf(power[argmax(power, bins, 1)]));
        int32_t kept_bins = 0;
        for (Size bin = 0; bin < bins; bin++) {
            const float magnitude = sqrtf(power[bin]), kept = inside[bin] * (float)(magnitude > least);
            kept_bins += kept > 0;
            gain[bin] = unitary * kept / (magnitude + tiny);
        }
        multiply_by_reals(band, band, gain, bins);
        filled[receiver] = (double)kept_bins / size;
    }
    /* IDFT(X) = conj(DFT(conj X)) */
    conjugate(baseband, baseband, receivers * size);
    fft_rows(inverse, baseband, receivers);
    conjugate(baseband, baseband, receivers * size);
}

/* The ambiguity function of one receiver at a time. */
typedef struct {
    Size segment, segments, n_fft, offsets, lags;
    Size width; /* `lags`, rounded up to whole vectors */
    const RowFft *over_time, *over_frequency;
    const LaneFft *over_segments;
    Sample *reference; /* conjugate spectra of the reference: (segments, n_fft) */
    Sample *spectra;   /* (batch, n_fft) */
    Sample *products;  /* (batch, 2·n_fft) */
    Sample *values;    /* A: (offsets, width) */
    float *power;      /* |A|²: (offsets, width) */
    float *profile;    /* the greatest |A|² of each lag: (width) */
} Surface;

/* `reference` begins `reach` samples before the first segment. */
static void prepare_surface(Call *call, Surface *surface, const Sample *reference) {
    const Size n_fft = surface->n_fft, batch = smaller(LANES, surface->segments);
    surface->width = (surface->lags + LANES - 1) / LANES * LANES;
    surface->reference = SCRATCH(call, Sample, surface->segments, n_fft);
    surface->spectra = SCRATCH(call, Sample, batch, n_fft);
    surface->products = SCRATCH(call, Sample, batch, 2 * n_fft);
    surface->values = SCRATCH(call, Sample, surface->offsets, surface->width);
    surface->power = SCRATCH(call, float, surface->offsets, surface->width);
    surface->profile = SCRATCH(call, float, surface->width);
    surface->over_time = plan_row_fft(call, n_fft);
    surface->over_frequency = plan_row_fft(call, 2 * n_fft);
    surface->over_segments = plan_lane_fft(call, surface->offsets);

    for (Size index = 0; index < surface->segments; index++)
        memcpy(surface->reference + index * n_fft, reference + index * surface->segment, n_fft * sizeof *reference);
    fft_rows(surface->over_time, surface->reference, surface->segments);
    conjugate(surface->reference, surface->reference, surface->segments * n_fft);
}

static void compute_surface(const Surface *surface, const Sample *x) {
    const Size n_fft = surface->n_fft, width = surface->width;
    memset(surface->values, 0, surface->offsets * width * sizeof(Sample));
    /* The correlation of each segment, at every half lag: DFT(X·conj X_ref), padded to twice its length */
    for (Size first = 0; first < surface->segments; first += LANES) {
        const Size batch = smaller(LANES, surface->segments - first);
        for (Size i = 0; i < batch; i++)
            copy_padded(surface->spectra + i * n_fft, x + (first + i) * surface->segment, surface->segment, n_fft);
        fft_rows(surface->over_time, surface->spectra, batch);
        multiply(surface->spectra, surface->spectra, surface->reference + first * n_fft, batch * n_fft);
        for (Size i = 0; i < batch; i++)
            copy_padded(surface->products + i * 2 * n_fft, surface->spectra + i * n_fft, n_fft, 2 * n_fft);
        fft_rows(surface->over_frequency, surface->products, batch);
        for (Size i = 0; i < batch; i++)
            memcpy(surface->values + (first + i) * width, surface->products + i * 2 * n_fft, surface->lags * sizeof *x);
    }
    /* A DFT over the segments gives all frequency offsets. */
    fft_columns(surface->over_segments, surface->values, width);
    fill_power(surface->power, surface->values, surface->offsets * width);

    float *profile = memcpy(surface->profile, surface->power, width * sizeof(float));
    for (Size offset = 1; offset < surface->offsets; offset++) {
        const float *power = surface->power + offset * width;
        for (Size lag = 0; lag < width; lag++)
            profile[lag] = power[lag] > profile[lag] ? power[lag] : profile[lag];
    }
}

/* |A|, with both indices wrapped around */
static double height(const Surface *surface, Size offset, Size lag) {
    return sqrtf(surface->power[wrapped(offset, surface->offsets) * surface->width + wrapped(lag, surface->lags)]);
}

static double vertex(double before, double peak, double after, double tiny) {
    return (after - before) / at_least(2 * (2 * peak - before - after), tiny);
}

/* Heights of |A|, and the number of faint rivals that count. */
typedef struct {
    double main_lobe, faint, strong, faint_count;
} RivalLimits;

static double rival_variance(const Surface *surface, Size offset, Size peak_lag, RivalLimits limits) {
    Size lobe_first = peak_lag, lobe_last = peak_lag;
    while (lobe_first > 0 && height(surface, offset, lobe_first - 1) > limits.main_lobe)
        lobe_first--;
    while (lobe_last + 1 < surface->lags && height(surface, offset, lobe_last + 1) > limits.main_lobe)
        lobe_last++;

    /* Σ (lag - peak's lag)² / (rivals + 1), over the rivals outside the main lobe */
    double rivals = 0, squares = 0, highest = 0;
    for (Size lag = 0; lag < surface->lags; lag++) {
        if (surface->profile[lag] > square(limits.faint) && (lag < lobe_first || lag > lobe_last)) {
            rivals++;
            squares += square((double)(lag - peak_lag));
            highest = at_least(highest, surface->profile[lag]);
        }
    }
    return rivals >= limits.faint_count || highest > square(limits.strong) ? squares / (rivals + 1) : 0;
}

void ambiguity_peaks(Call *call) {
    Size receivers = ANY, size = ANY;
    Surface surface;
    const Sample *baseband = INPUT(call, "baseband", COMPLEX64, &receivers, &size);
    const double *filled = INPUT(call, "filled", FLOAT64, &receivers);
    const Size reference = input_integer(call, "reference", 0, receivers - 1);
    const Size reach = input_integer(call, "reach", 0, size);
    surface.segment = input_integer(call, "segment", 1, size);
    surface.segments = input_integer(call, "segments", 1, size / surface.segment);
    surface.n_fft = input_integer(call, "n_fft", surface.segment + 2 * reach, MAX_SIZE / 2);
    surface.offsets = input_integer(call, "offsets", surface.segments, MAX_SIZE);
    surface.lags = 4 * reach + 1;
    const double tiny = constant(call, "TINY"), main_lobe = constant(call, "_MAIN_LOBE");
    const double rival = constant(call, "_RIVAL"), rival_sigmas = constant(call, "_RIVAL_SIGMAS");
    const double faint_by_chance = constant(call, "_FAINT_BY_CHANCE"), faint_rivals = constant(call, "_FAINT_RIVALS");
    double *lag = OUTPUT(call, FLOAT64, receivers);
    double *cycles = OUTPUT(call, FLOAT64, receivers);
    double *score = OUTPUT(call, FLOAT64, receivers);
    double *coherence = OUTPUT(call, FLOAT64, receivers);
    double *lag_variance = OUTPUT(call, FLOAT64, receivers);
    release_gil(call);

    /* The reference is extended by at least `reach` samples on either side of those that are used. */
    const Size used = surface.segments * surface.segment, start = (size - used) / 2;
    const Size extended_length = used - surface.segment + surface.n_fft;
    Sample *extended = SCRATCH(call, Sample, extended_length);
    float *reference_power = SCRATCH(call, float, extended_length), *own_power = SCRATCH(call, float, used);
    copy_wrapped(extended, baseband + reference * size, size, start - reach, extended_length);
    fill_power(reference_power, extended, extended_length);
    prepare_surface(call, &surface, extended);

    for (Size receiver = 0; receiver < receivers; receiver++) {
        const Sample *x = baseband + receiver * size + start;
        compute_surface(&surface, x);
        const Size column = argmax(surface.profile, surface.lags, 1);
        const Size row = argmax(surface.power + column, surface.offsets, surface.width);
        const double peak = height(&surface, row, column);
        const double right = vertex(height(&surface, row, column - 1), peak, height(&surface, row, column + 1), tiny);
        const double down = vertex(height(&surface, row - 1, column), peak, height(&surface, row + 1, column), tiny);
        const double turns = (row + down) / surface.offsets;
        lag[receiver] = reach - (column + right) / 2;
        cycles[receiver] = turns - rint(turns);

        /* score = |A|²·filled / Σ |x(t)|²·|x_ref(t - τ)|², coherence = |A| / √(Σ|x|²·Σ|x_ref|²) */
        const double rounded = rint(lag[receiver]);
        const Size delayed = reach - (fabs(rounded) <= reach ? (Size)rounded : 0); /* NaN fails the comparison. */
        const double peak_power = square(peak / surface.n_fft);
        fill_power(own_power, x, used);
        const double by_chance = real_dot(own_power, reference_power + delayed, used) + tiny;
        score[receiver] = peak_power * at_least(filled[receiver], filled[reference]) / by_chance;
        coherence[receiver] = sqrt(peak_power / (energy(x, used) * energy(extended + delayed, used) + tiny));

        const double cells = (double)surface.offsets * surface.lags;
        const double within_noise = 1 - rival_sigmas / sqrt(score[receiver] + tiny);
        const double above_noise = sqrt(log(cells / faint_by_chance) / (score[receiver] + tiny));
        const double faint = clipped(within_noise, above_noise, rival);
        const RivalLimits limits = {main_lobe * peak, faint * peak, rival * peak, faint_rivals};
        lag_variance[receiver] = rival_variance(&surface, row, column, limits) / 4; /* Columns are half lags. */
    }
}
