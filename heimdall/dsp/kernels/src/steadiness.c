/* The kernel of heimdall/dsp/arrival/searching/steadiness.py. */
#include "arrays.h"

typedef struct {
    double chi2, scatter, total_weight;
    Size first_after;
} Step;

/* The best step in a series, given as each value times its weight. */
static Step best_step(const double *score, const double *weight, Size blocks, double freedom, double rounding) {
    Step best = {.first_after = 1};
    double total_score = 0;
    for (Size block = 0; block < blocks; block++) {
        best.total_weight += weight[block];
        total_score += score[block];
    }
    /* χ² = (Σ w·(x - mean) so far)² / (W·(1 - W/total)), where W is the weight so far */
    const double mean = total_score / best.total_weight;
    double sum = 0, before = 0, about_mean = 0;
    for (Size block = 0; block < blocks; block++) {
        const double centred = score[block] - weight[block] * mean;
        sum += centred;
        before += weight[block];
        about_mean += square(centred) / weight[block];
        const double chi2 = square(sum) / (before * (1 - before / best.total_weight) + rounding * best.total_weight);
        if (chi2 > best.chi2) {
            best.chi2 = chi2;
            best.first_after = block + 1;
        }
    }
    best.scatter = at_least((about_mean - best.chi2) / freedom, 1);
    return best;
}

void step_statistics(Call *call) {
    Size receivers = ANY, blocks = ANY;
    const double *lag_score = INPUT(call, "lag_score", FLOAT64, &receivers, &blocks);
    const double *information = INPUT(call, "information", FLOAT64, &receivers, &blocks);
    const double *coherence = INPUT(call, "coherence", FLOAT64, &receivers, &blocks);
    const double *counts = INPUT(call, "counts", FLOAT64, &receivers, &blocks);
    const double tiny = constant(call, "TINY"), rounding = constant(call, "_ROUNDING");
    const double coherence_sigma = constant(call, "_COHERENCE_SIGMA");
    const double scatter_sigmas = constant(call, "_SCATTER_SIGMAS");
    const double drift_factor = constant(call, "_DRIFT_FACTOR"), drift_chi2 = constant(call, "_DRIFT_CHI2");
    double *scatter = OUTPUT(call, FLOAT64, receivers);
    double *drift = OUTPUT(call, FLOAT64, receivers);
    double *clearest_chi2 = output_number(call);
    Size *first_after = output_integer(call);
    release_gil(call);

    double informative = 0;
    for (Size block = 0; block < blocks; block++)
        informative += information[block] != 0;
    const double freedom = at_least(informative - 2, 2);

    /* The series are the lags of all receivers, and then their coherences. */
    double *weight = SCRATCH(call, double, blocks), *score = SCRATCH(call, double, blocks);
    for (Size series = 0; series < 2 * receivers; series++) {
        const bool is_lag = series < receivers;
        const Size receiver = is_lag ? series : series - receivers;
        for (Size block = 0; block < blocks; block++) {
            const Size index = receiver * blocks + block;
            const double precision = is_lag ? information[index] : counts[index] / square(coherence_sigma);
            weight[block] = precision + tiny;
            score[block] = is_lag ? lag_score[index] : precision * coherence[index];
        }
        const Step step = best_step(score, weight, blocks, freedom, rounding);
        if (is_lag) {
            scatter[receiver] = step.scatter / (1 + scatter_sigmas * sqrt(2 / freedom));
            drift[receiver] = drift_factor * at_least(step.chi2 - drift_chi2 * step.scatter, 0) / step.total_weight;
        }
        if (series == 0 || step.chi2 / step.scatter > *clearest_chi2) {
            *clearest_chi2 = step.chi2 / step.scatter;
            *first_after = step.first_after;
        }
    }
}
