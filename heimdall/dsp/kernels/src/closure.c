/* The kernel of heimdall/dsp/arrival/searching/closure.py. */
#include "arrays.h"

void closure_statistics(Call *call) {
    Size groups = ANY, receivers = ANY;
    const Complex *coherence = INPUT(call, "coherence", COMPLEX128, &groups, &receivers, &receivers);
    const double *values = INPUT(call, "values", FLOAT64, &groups);
    const double tiny = constant(call, "TINY"), max_snr = constant(call, "MAX_SNR");
    const double fitted_values = constant(call, "_FITTED_VALUES");
    const Size others = receivers - 1;
    double *chi2 = OUTPUT(call, FLOAT64, others, others);
    double *phase_rad2 = OUTPUT(call, FLOAT64, others, others);
    double *least_score = OUTPUT(call, FLOAT64, others, others);
    double *score = OUTPUT(call, FLOAT64, others, others);
    release_gil(call);

    /* The triangles of the reference a with b and c. Exchanging b and c changes no statistic. */
    for (Size b = 1; b < receivers; b++) {
        for (Size c = 1; c <= b; c++) {
            double by_chance = 0, excess = 0, closure_power = tiny, expected = 0, found = 0;
            for (Size group = 0; group < groups; group++) {
                const Complex *matrix = coherence + group * receivers * receivers;
                const Complex closure = matrix[b] * matrix[b * receivers + c] * matrix[c * receivers];
                const double ab = power_of(matrix[b]), ac = power_of(matrix[c]),
                             bc = power_of(matrix[b * receivers + c]);

                /* variance of Im(closure) by chance = determinant·sensitivity / 2n */
                const double determinant = at_least(1 - ab - ac - bc + 2 * creal(closure), 1 / square(max_snr));
                const double sensitivity = ab * ac + bc * (ab + ac - 2 * ab * ac);
                const double chance =
                    determinant * sensitivity / at_least(2 * (values[group] - fitted_values), 1) + tiny;
                by_chance += square(cimag(closure)) / chance;
                excess += square(cimag(closure)) - chance;
                closure_power += ab * ac * bc;
                expected += values[group] * ab * ac;
                found += values[group] * bc;
            }
            const Size lower = (b - 1) * others + (c - 1), upper = (c - 1) * others + (b - 1);
            chi2[lower] = chi2[upper] = by_chance;
            phase_rad2[lower] = phase_rad2[upper] = excess / closure_power;
            least_score[lower] = least_score[upper] = expected;
            score[lower] = score[upper] = found;
        }
    }
}
