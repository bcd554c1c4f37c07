/* The kernel of heimdall/dsp/arrival/searching/pair_fit.py. */
#include "line_fit.h"

typedef struct {
    Size groups, receivers;
    const Complex *coherence;          /* (groups, receivers, receivers), Hermitian in each group */
    const double *log_amplitude;       /* (groups, receivers) */
    const double *values;              /* (groups) */
    double *omega;                     /* angular frequency from the first group: (groups) */
    double *magnitude, *weight;        /* (groups, receivers, receivers) */
    double *slope, *variance, *misfit; /* (receivers, receivers) */
    Size hub, second, third;           /* the three best receivers */
} Pairs;

typedef struct {
    double tiny, max_snr, min_snr, fitted_values, min_cosine, misfit_allowance;
    double min_hub_share, max_hub_share, min_own_share, ridge, step_error;
} Constants;

static Constants read_constants(Call *call) {
    return (Constants){
        .tiny = constant(call, "TINY"),
        .max_snr = constant(call, "MAX_SNR"),
        .min_snr = constant(call, "_MIN_SNR"),
        .fitted_values = constant(call, "_FITTED_VALUES"),
        .min_cosine = constant(call, "_MIN_COSINE"),
        .misfit_allowance = constant(call, "_MISFIT_ALLOWANCE"),
        .min_hub_share = constant(call, "_MIN_HUB_SHARE"),
        .max_hub_share = constant(call, "_MAX_HUB_SHARE"),
        .min_own_share = constant(call, "_MIN_OWN_SHARE"),
        .ridge = constant(call, "_RIDGE"),
        .step_error = constant(call, "_STEP_ERROR"),
    };
}

INLINE Size pair(const Pairs *pairs, Size a, Size b) {
    return a * pairs->receivers + b;
}

INLINE Size in_group(const Pairs *pairs, Size group, Size a, Size b) {
    return (group * pairs->receivers + a) * pairs->receivers + b;
}

/* As `_weights`: 2·snr²/(snr + 2), with snr = (n - fitted values)·g²/(1 - g²) - 1 */
static double phase_weight(double magnitude, double values, const Constants *constants) {
    const double ratio = square(magnitude) / at_least(1 - square(magnitude), 1 / constants->max_snr);
    const double snr = at_least(at_least(values - constants->fitted_values, 0) * ratio - 1, constants->min_snr);
    return 2 * square(snr) / (snr + 2);
}

/* Fits a line to the sine of each pair's phase. */
static void fit_phases(Call *call, const Pairs *pairs, const Constants *constants) {
    const Size groups = pairs->groups;
    double *sine = SCRATCH(call, double, groups), *weight = SCRATCH(call, double, groups);
    double *robust_weight = SCRATCH(call, double, groups);
    for (Size a = 0; a < pairs->receivers; a++) {
        for (Size b = 0; b <= a; b++) {
            for (Size group = 0; group < groups; group++) {
                const Size ab = in_group(pairs, group, a, b), ba = in_group(pairs, group, b, a);
                const double magnitude = magnitude_of(pairs->coherence[ab]);
                const Complex direction = pairs->coherence[ab] / (magnitude + constants->tiny);
                sine[group] = cimag(direction);
                weight[group] = phase_weight(magnitude, pairs->values[group], constants);
                robust_weight[group] = weight[group] * square(at_least(creal(direction), constants->min_cosine));
                pairs->magnitude[ab] = pairs->magnitude[ba] = magnitude;
                pairs->weight[ab] = pairs->weight[ba] = weight[group];
            }
            const Line line = fit_line(pairs->omega, sine, robust_weight, groups, constants->tiny);
            const double misfit = line_chi2(pairs->omega, sine, weight, groups, line.slope) / (groups - 2);
            const Size ab = pair(pairs, a, b), ba = pair(pairs, b, a);
            pairs->slope[ab] = line.slope;
            pairs->slope[ba] = -line.slope;
            pairs->misfit[ab] = pairs->misfit[ba] = misfit;
            pairs->variance[ab] = pairs->variance[ba] =
                line.variance * at_least(misfit - constants->misfit_allowance, 1);
        }
    }
}

static double precision(const Pairs *pairs, Size a, Size b) {
    return a == b ? 0 : 1 / pairs->variance[pair(pairs, a, b)];
}

enum { NOBODY = -1 };

/* The receiver whose pairs have the greatest sum of precisions, apart from up to two. There are at least three. */
static Size best_except(const Pairs *pairs, Size taken, Size also_taken) {
    Size best = NOBODY;
    double greatest = 0;
    for (Size a = 0; a < pairs->receivers; a++) {
        double total = 0;
        for (Size b = 0; b < pairs->receivers; b++)
            total += precision(pairs, a, b);
        if (a != taken && a != also_taken && (best == NOBODY || total > greatest)) {
            greatest = total;
            best = a;
        }
    }
    return best;
}

/* As `_own_variances`: the three-cornered hat. */
static void own_variances(double *own, const double *variance, const Pairs *pairs, const Constants *constants) {
    const double *with_hub = variance + pair(pairs, pairs->hub, 0);
    const double best_pair = with_hub[pairs->second], next_pair = with_hub[pairs->third];
    const double without_hub = variance[pair(pairs, pairs->second, pairs->third)];
    const double trust = square(at_most(best_pair / next_pair, 1));
    const double share = 0.5 + trust * (next_pair - without_hub) / (2 * best_pair);
    const double of_hub = clipped(share, constants->min_hub_share, constants->max_hub_share) * best_pair;
    for (Size a = 0; a < pairs->receivers; a++)
        own[a] = at_least(with_hub[a] - of_hub, constants->min_own_share * with_hub[a]);
    own[pairs->hub] = of_hub;
}

/* As `_widened`. */
static const double *widened_variances(Call *call, const Pairs *pairs, const double *coupling, const double *scatter) {
    double *widening = SCRATCH(call, double, pairs->receivers);
    widening[0] = INFINITY;
    for (Size a = 1; a < pairs->receivers; a++) {
        widening[a] = at_least(coupling[a], scatter[a] / pairs->variance[pair(pairs, 0, a)]);
        widening[0] = at_most(widening[0], widening[a]);
    }
    double *widened = SCRATCH(call, double, pairs->receivers, pairs->receivers);
    for (Size a = 0; a < pairs->receivers; a++)
        for (Size b = 0; b < pairs->receivers; b++)
            widened[pair(pairs, a, b)] = pairs->variance[pair(pairs, a, b)] * at_least(widening[a], widening[b]);
    return widened;
}

/* Gaussian elimination; `x` begins as the right side. The matrix is positive definite, and so needs no pivoting. */
static void solve_in_place(double *matrix, double *x, Size count) {
    for (Size pivot = 0; pivot < count; pivot++) {
        for (Size row = pivot + 1; row < count; row++) {
            const double factor = matrix[row * count + pivot] / matrix[pivot * count + pivot];
            for (Size column = pivot; column < count; column++)
                matrix[row * count + column] -= factor * matrix[pivot * count + column];
            x[row] -= factor * x[pivot];
        }
    }
    for (Size row = count - 1; row >= 0; row--) {
        for (Size column = row + 1; column < count; column++)
            x[row] -= matrix[row * count + column] * x[column];
        x[row] /= matrix[row * count + row];
    }
}

/* As `_least_squares`: (the Laplacian of the weights + ridge + a matrix of ones)·step = -Σ weight·slope */
static void fit_steps(Call *call, double *step, const Pairs *pairs, double ridge) {
    const Size receivers = pairs->receivers;
    double *matrix = SCRATCH(call, double, receivers, receivers), greatest = 0;
    for (Size a = 0; a < receivers; a++)
        for (Size b = 0; b < a; b++)
            greatest = at_least(greatest, precision(pairs, a, b));
    for (Size a = 0; a < receivers; a++) {
        double degree = ridge;
        step[a] = 0;
        for (Size b = 0; b < receivers; b++) {
            const double weight = precision(pairs, a, b) / greatest;
            matrix[pair(pairs, a, b)] = 1 - weight;
            degree += weight;
            step[a] -= weight * pairs->slope[pair(pairs, a, b)];
        }
        matrix[pair(pairs, a, a)] += degree;
    }
    solve_in_place(matrix, step, receivers);
}

/* As `tilts` and `own_tilt_variances` in echoes.py. */
static void fit_tilts(Call *call, double *tilt, double *tilt_variance, const Pairs *pairs, const Constants *constants) {
    const Size groups = pairs->groups, hub = pairs->hub;
    const double tiny = constants->tiny;
    double *level = SCRATCH(call, double, groups), *weight = SCRATCH(call, double, groups);
    double *noise = SCRATCH(call, double, pairs->receivers);
    own_variances(noise, pairs->variance, pairs, constants);
    for (Size a = 0; a < pairs->receivers; a++) {
        /* level = ln(|C_hub,a|·amplitude_a) - ln(|C_hub,2|·|C_hub,3| / |C_2,3| · amplitude_hub) */
        for (Size group = 0; group < groups; group++) {
            const double *with_hub = pairs->magnitude + in_group(pairs, group, hub, 0);
            const double *log_amplitude = pairs->log_amplitude + group * pairs->receivers;
            const double without_hub = pairs->magnitude[in_group(pairs, group, pairs->second, pairs->third)];
            const double of_hub =
                (with_hub[pairs->second] + tiny) * (with_hub[pairs->third] + tiny) / (without_hub + tiny);
            const double helper = a == pairs->third ? with_hub[pairs->second] : without_hub;
            level[group] = log((with_hub[a] + tiny) / of_hub) + log_amplitude[a] - log_amplitude[hub];
            weight[group] = pairs->weight[in_group(pairs, group, hub, a)] * square(helper) + tiny;
        }
        const Line line = fit_line(pairs->omega, level, weight, groups, tiny);
        tilt[a] = line.slope;
        tilt_variance[a] = at_least(line.variance - noise[hub], noise[a]);
    }
    tilt[hub] = 0;
    tilt_variance[hub] = noise[hub];
}

/* As `_band_coherence`: |Σ C·A·A_hub| / (‖A‖·‖A_hub‖) over the groups, whose amplitudes are A */
static void band_coherence(Call *call, double *coherence, const Pairs *pairs) {
    const Size receivers = pairs->receivers;
    double *amplitude = SCRATCH(call, double, pairs->groups, receivers);
    for (Size i = 0; i < pairs->groups * receivers; i++)
        amplitude[i] = exp(pairs->log_amplitude[i]);
    for (Size a = 0; a < receivers; a++) {
        Complex cross = 0;
        double own_power = 0, hub_power = 0;
        for (Size group = 0; group < pairs->groups; group++) {
            const double own = amplitude[group * receivers + a], of_hub = amplitude[group * receivers + pairs->hub];
            cross += pairs->coherence[in_group(pairs, group, a, pairs->hub)] * (own * of_hub);
            own_power += square(own);
            hub_power += square(of_hub);
        }
        coherence[a] = at_most(magnitude_of(cross) / sqrt(own_power * hub_power), 1);
    }
}

void fit_pairs(Call *call) {
    Size groups = ANY, receivers = ANY;
    Pairs pairs;
    pairs.coherence = INPUT(call, "coherence", COMPLEX128, &groups, &receivers, &receivers);
    pairs.log_amplitude = INPUT(call, "log_amplitude", FLOAT64, &groups, &receivers);
    pairs.values = INPUT(call, "values", FLOAT64, &groups);
    const double *frequency = INPUT(call, "frequency_hz", FLOAT64, &groups);
    const double *coupling = INPUT(call, "coupling", FLOAT64, &receivers);
    const double *scatter = INPUT(call, "scatter_s2", FLOAT64, &receivers);
    require(call, receivers >= 3 && groups >= 3, "needs three receivers and three groups");
    const Constants constants = read_constants(call);
    double *step = OUTPUT(call, FLOAT64, receivers);
    double *noise = OUTPUT(call, FLOAT64, receivers);
    double *tilt = OUTPUT(call, FLOAT64, receivers);
    double *tilt_variance = OUTPUT(call, FLOAT64, receivers);
    double *coherence = OUTPUT(call, FLOAT64, receivers);
    double *third_weight = OUTPUT(call, FLOAT64, groups);
    pairs.weight = OUTPUT(call, FLOAT64, groups, receivers, receivers);
    pairs.misfit = OUTPUT(call, FLOAT64, receivers, receivers);
    release_gil(call);

    pairs.groups = groups;
    pairs.receivers = receivers;
    pairs.magnitude = SCRATCH(call, double, groups, receivers, receivers);
    pairs.slope = SCRATCH(call, double, receivers, receivers);
    pairs.variance = SCRATCH(call, double, receivers, receivers);
    pairs.omega = SCRATCH(call, double, groups);
    for (Size group = 0; group < groups; group++)
        pairs.omega[group] = TWO_PI * (frequency[group] - frequency[0]);
    fit_phases(call, &pairs, &constants);
    pairs.hub = best_except(&pairs, NOBODY, NOBODY);
    pairs.second = best_except(&pairs, pairs.hub, NOBODY);
    pairs.third = best_except(&pairs, pairs.hub, pairs.second);

    fit_steps(call, step, &pairs, constants.ridge);
    own_variances(noise, widened_variances(call, &pairs, coupling, scatter), &pairs, &constants);
    for (Size a = 0; a < receivers; a++)
        noise[a] += square(constants.step_error * step[a]);
    fit_tilts(call, tilt, tilt_variance, &pairs, &constants);
    band_coherence(call, coherence, &pairs);
    for (Size group = 0; group < groups; group++)
        third_weight[group] = pairs.weight[in_group(&pairs, group, pairs.hub, pairs.third)];
}
