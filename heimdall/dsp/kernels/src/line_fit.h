/* Weighted least squares of a straight line, as in heimdall/dsp/arrival/searching/line_fit.py. */
#pragma once

#include "arrays.h"

typedef struct {
    double slope, variance;
} Line;

/* slope = Σ w·(x - x̄)·y / Σ w·(x - x̄)² */
static inline Line fit_line(const double *x, const double *y, const double *weight, Size count, double tiny) {
    double total = 0, moment = 0, information = tiny, product = 0;
    for (Size i = 0; i < count; i++) {
        total += weight[i];
        moment += weight[i] * x[i];
    }
    const double mean = moment / total;
    for (Size i = 0; i < count; i++) {
        information += weight[i] * square(x[i] - mean);
        product += weight[i] * (x[i] - mean) * y[i];
    }
    return (Line){product / information, 1 / information};
}

/* χ² = Σ w·(y - slope·x - intercept)², with the best intercept */
static inline double line_chi2(const double *x, const double *y, const double *weight, Size count, double slope) {
    double total = 0, moment = 0, chi2 = 0;
    for (Size i = 0; i < count; i++) {
        total += weight[i];
        moment += weight[i] * (y[i] - slope * x[i]);
    }
    const double intercept = moment / total;
    for (Size i = 0; i < count; i++)
        chi2 += weight[i] * square(y[i] - slope * x[i] - intercept);
    return chi2;
}
