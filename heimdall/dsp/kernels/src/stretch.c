/* The kernel of heimdall/dsp/arrival/searching/stretch.py. */
#include "line_fit.h"

void lag_slopes(Call *call) {
    Size receivers = ANY, blocks = ANY;
    const double *time = INPUT(call, "time_s", FLOAT64, &blocks);
    const double *weights = INPUT(call, "weight", FLOAT64, &receivers, &blocks);
    const double *scores = INPUT(call, "score", FLOAT64, &receivers, &blocks);
    require(call, receivers >= 2, "needs two receivers");
    const double tiny = constant(call, "TINY");
    double *slope = OUTPUT(call, FLOAT64, receivers);
    double *precision = OUTPUT(call, FLOAT64, receivers);
    release_gil(call);

    double *lag = SCRATCH(call, double, blocks), *weight = SCRATCH(call, double, blocks);
    double *best_weight = SCRATCH(call, double, blocks), least_scatter = INFINITY;
    for (Size receiver = 1; receiver < receivers; receiver++) {
        double total_weight = 0, total_score = 0;
        for (Size block = 0; block < blocks; block++) {
            weight[block] = weights[receiver * blocks + block] + tiny;
            best_weight[block] = receiver == 1 ? weight[block] : at_least(best_weight[block], weight[block]);
            total_weight += weight[block];
            total_score += scores[receiver * blocks + block];
        }
        for (Size block = 0; block < blocks; block++)
            lag[block] = scores[receiver * blocks + block] / weight[block] - total_score / total_weight;

        /* precision = information / max(χ² per degree of freedom, 1) */
        const Line line = fit_line(time, lag, weight, blocks, tiny);
        const double scatter =
            at_least(line_chi2(time, lag, weight, blocks, line.slope) / at_least(blocks - 2.0, 1), 1);
        slope[receiver] = line.slope;
        precision[receiver] = 1 / (line.variance * scatter);
        least_scatter = at_most(least_scatter, scatter);
    }
    /* The reference is taken to be as good as the best other receiver. A line's variance does not depend on y. */
    slope[0] = 0;
    precision[0] = 1 / (fit_line(time, lag, best_weight, blocks, tiny).variance * least_scatter);
}
