/* The kernels of heimdall/dsp/arrival/searching/phase_track.py, which explains φ, δ and τ. */
#include "arrays.h"

typedef struct {
    Sample *rotation;
    double *lag, *offset, *coupling, *variance, *score, *information;
} PhaseTrack;

static PhaseTrack output_track(Call *call, Size receivers, Size blocks, Size groups) {
    PhaseTrack track;
    track.rotation = OUTPUT(call, COMPLEX64, receivers, blocks, groups);
    track.lag = OUTPUT(call, FLOAT64, receivers);
    track.offset = OUTPUT(call, FLOAT64, receivers);
    track.coupling = OUTPUT(call, FLOAT64, receivers);
    track.variance = OUTPUT(call, FLOAT64, receivers);
    track.score = OUTPUT(call, FLOAT64, receivers, blocks);
    track.information = OUTPUT(call, FLOAT64, receivers, blocks);
    return track;
}

/* --- free_phases --- */

void free_phases(Call *call) {
    Size receivers = ANY, blocks = ANY, groups = ANY;
    const Complex *cross = INPUT(call, "cross", COMPLEX128, &receivers, &blocks, &groups);
    const double *frequency = INPUT(call, "frequency", FLOAT64, &groups);
    const double tiny = constant(call, "TINY");
    const PhaseTrack track = output_track(call, receivers, blocks, groups);
    release_gil(call);

    Complex *unturn = SCRATCH(call, Complex, blocks);
    double *centroid = SCRATCH(call, double, blocks);
    Sample *ramp = SCRATCH(call, Sample, groups);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        double *score = track.score + receiver * blocks, *information = track.information + receiver * blocks;
        double total_weight = 0, total_score = 0, within = 0, centroid_sum = 0, centroid_squares = 0;
        Complex previous = 0, advance = 0;
        for (Size block = 0; block < blocks; block++) {
            /* Σ cross·fⁿ for n = 0, 1, 2, turned to the phase of the block */
            const Complex *cells = cross + (receiver * blocks + block) * groups;
            Complex sum = 0, first = 0, second = 0;
            for (Size group = 0; group < groups; group++) {
                sum += cells[group];
                first += cells[group] * frequency[group];
                second += cells[group] * square(frequency[group]);
            }
            const double weight = magnitude_of(sum) + tiny;
            unturn[block] = conj(sum) / weight;
            first *= unturn[block];
            second *= unturn[block];
            centroid[block] = creal(first) / weight;
            information[block] = at_least(creal(second) - creal(first) * centroid[block], tiny);
            score[block] = -cimag(first);

            total_weight += weight;
            total_score += score[block];
            within += information[block];
            centroid_sum += weight * centroid[block];
            centroid_squares += weight * square(centroid[block]);
            advance += conj(previous) * sum;
            previous = sum;
        }
        const double lag = total_score / within, between = centroid_squares - square(centroid_sum) / total_weight;
        track.lag[receiver] = lag;
        track.offset[receiver] = carg(advance);
        track.coupling[receiver] = 1 + between / within;
        track.variance[receiver] = 1 / within;

        /* rotation = e^{-jφ}·e^{jτ(f - centroid)} */
        for (Size group = 0; group < groups; group++)
            ramp[group] = single_phasor(lag * frequency[group] / TWO_PI);
        for (Size block = 0; block < blocks; block++) {
            const Sample factor = (Sample)unturn[block] * single_phasor(-lag * centroid[block] / TWO_PI);
            scale(track.rotation + (receiver * blocks + block) * groups, ramp, factor, groups);
            score[block] -= information[block] * lag;
        }
    }
}

/* --- track_phases --- */

/* The regressors of τ and δ, and the phase that they explain. */
enum { LAG, OFFSET, PHASE, SERIES };

/* Normal equations: a row for τ and one for δ, with the right side in the column PHASE. */
typedef struct {
    double at[2][SERIES];
} Equations;

/* One block of one receiver. */
typedef struct {
    Complex sum;
    double weight;
    Equations within;
    double series[SERIES]; /* about the receiver's mean */
    double walk[SERIES];   /* the part of that which a random walk explains */
} Block;

typedef struct {
    double lag, offset, lag_variance, lag_information;
} Fit;

/* What all receivers share. */
typedef struct {
    Size blocks, groups;
    const double *frequency, *time; /* (blocks, groups) */
    const Size *number;
    double tiny, lag_sigma, offset_sigma, wander_sigmas, walk_about_line, steps_in_block, still;
} Problem;

/* Hops from the block before. */
static double gap(const Problem *problem, Size block) {
    return (double)(problem->number[block] - problem->number[block - 1]);
}

static void scale_equations(Equations *equations, double factor) {
    for (int row = LAG; row <= OFFSET; row++)
        for (int column = 0; column < SERIES; column++)
            equations->at[row][column] *= factor;
}

static Block describe_block(const Problem *problem, Size index, const Complex *cells, const double *floor) {
    const double *frequency = problem->frequency + index * problem->groups;
    const double *time = problem->time + index * problem->groups;
    Block block = {0};
    for (Size group = 0; group < problem->groups; group++)
        block.sum += cells[group];
    block.weight = magnitude_of(block.sum) + problem->tiny;

    /* With w + jwθ = a cell turned to the phase of its block, and x = (-f, t): Σ w·x, Σ w·x·xᵀ and Σ wθ·x */
    const Complex unturn = conj(block.sum) / block.weight;
    double moment[2] = {0, 0};
    for (Size group = 0; group < problem->groups; group++) {
        const Complex turned = cells[group] * unturn;
        const double x[2] = {-frequency[group], time[group]};
        for (int row = LAG; row <= OFFSET; row++) {
            moment[row] += creal(turned) * x[row];
            block.within.at[row][LAG] += creal(turned) * x[row] * x[LAG];
            block.within.at[row][OFFSET] += creal(turned) * x[row] * x[OFFSET];
            block.within.at[row][PHASE] += cimag(turned) * x[row];
        }
    }
    /* Refer them to the block's centroid. */
    for (int row = LAG; row <= OFFSET; row++) {
        block.series[row] = moment[row] / block.weight;
        for (int column = LAG; column <= OFFSET; column++)
            block.within.at[row][column] -= block.series[row] * moment[column];
    }
    block.series[OFFSET] += problem->number[index];

    /* trust = information / (information + the noise of empty cells) */
    double empty = 0;
    for (Size group = 0; group < problem->groups; group++)
        empty += square(-frequency[group] - block.series[LAG]) * floor[group];
    const double information = at_least(block.within.at[LAG][LAG], 0);
    scale_equations(&block.within, information / (information + empty + problem->tiny));
    return block;
}

/* As `_unwrapped`. */
static void unwrap_phases(const Problem *problem, Block *blocks) {
    Complex mean_step = 0;
    for (Size b = 1; b < problem->blocks; b++)
        if (gap(problem, b) == 1)
            mean_step += blocks[b].sum * conj(blocks[b - 1].sum);
    const double per_hop = carg(mean_step);
    blocks[0].series[PHASE] = carg(blocks[0].sum);
    for (Size b = 1; b < problem->blocks; b++) {
        const double step = carg(blocks[b].sum * conj(blocks[b - 1].sum));
        const double cycles = rint((per_hop * gap(problem, b) - step) / TWO_PI);
        blocks[b].series[PHASE] = blocks[b - 1].series[PHASE] + step + TWO_PI * cycles;
    }
}

static double total_weight(const Problem *problem, const Block *blocks) {
    double total = 0;
    for (Size b = 0; b < problem->blocks; b++)
        total += blocks[b].weight;
    return total;
}

static void subtract_mean(const Problem *problem, Block *blocks, double mean[SERIES]) {
    const double total = total_weight(problem, blocks);
    for (int column = 0; column < SERIES; column++) {
        double sum = 0;
        for (Size b = 0; b < problem->blocks; b++)
            sum += blocks[b].weight * blocks[b].series[column];
        mean[column] = sum / total;
        for (Size b = 0; b < problem->blocks; b++)
            blocks[b].series[column] -= mean[column];
    }
}

/* As `_Slopes.solve`, for the equations Σ within + w·series·(series - walk)ᵀ. */
static Fit solve(const Problem *problem, const Block *blocks) {
    double sum[2][SERIES] = {{0}, {0}};
    for (const Block *block = blocks; block < blocks + problem->blocks; block++) {
        for (int row = LAG; row <= OFFSET; row++) {
            for (int column = 0; column < SERIES; column++) {
                const double between = block->series[row] * (block->series[column] - block->walk[column]);
                sum[row][column] += block->within.at[row][column] + block->weight * between;
            }
        }
    }
    const double on_lag = sum[LAG][LAG] + 1 / square(problem->lag_sigma), ratio = sum[LAG][OFFSET] / on_lag;
    const double on_offset =
        at_least(sum[OFFSET][OFFSET] - ratio * sum[LAG][OFFSET], 0) + 1 / square(problem->offset_sigma);
    const double offset = (sum[OFFSET][PHASE] - ratio * sum[LAG][PHASE]) / on_offset;
    return (Fit){
        .lag = clipped(sum[LAG][PHASE] / on_lag - ratio * offset, -problem->lag_sigma, problem->lag_sigma),
        .offset = clipped(offset, -TWO_PI / 2, TWO_PI / 2),
        .lag_variance = 1 / on_lag + square(ratio) / on_offset,
        .lag_information = sum[LAG][LAG],
    };
}

static double residual(const double series[SERIES], Fit fit) {
    return series[PHASE] - series[LAG] * fit.lag - series[OFFSET] * fit.offset;
}

/* As `_wander`, for one receiver: the variance of the walk's step, or 0. */
static double wander(const Problem *problem, const Block *blocks, Fit fit) {
    const Size count = problem->blocks;
    double chi2 = 0, step_chi2 = 0, step_weight = 0;
    for (Size b = 0; b < count; b++)
        chi2 += blocks[b].weight * square(residual(blocks[b].series, fit));
    for (Size b = 1; b < count; b++) {
        const double pair = 1 / (1 / blocks[b].weight + 1 / blocks[b - 1].weight);
        step_chi2 += pair * square(residual(blocks[b].series, fit) - residual(blocks[b - 1].series, fit));
        step_weight += pair * gap(problem, b);
    }
    const double excess = chi2 - count - problem->wander_sigmas * sqrt(2.0 * count);
    const double hops = (double)(problem->number[count - 1] - problem->number[0] + 1);
    const double slow = problem->walk_about_line * excess / (total_weight(problem, blocks) * hops);
    const double fast = (step_chi2 - count) / (step_weight + problem->tiny);
    return excess > 0 ? at_least(slow, fast) : 0;
}

/* As `_smoothed`. With link[b] = 1/(step·gap) between the blocks b and b + 1, Thomas's algorithm solves
 *
 *     (w[b] + link[b - 1] + link[b])·walk[b] - link[b - 1]·walk[b - 1] - link[b]·walk[b + 1] = w[b]·series[b] */
static void smooth(const Problem *problem, Block *blocks, double step, double *carry) {
    step = at_least(step, problem->still / total_weight(problem, blocks));
    double link_before = 0;
    for (Size b = 0; b < problem->blocks; b++) {
        const double link = b + 1 < problem->blocks ? 1 / (step * gap(problem, b + 1)) : 0;
        const double pivot = blocks[b].weight + link + (b > 0 ? link_before * (1 - carry[b - 1]) : 0);
        for (int column = 0; column < SERIES; column++) {
            const double from_before = b > 0 ? link_before * blocks[b - 1].walk[column] : 0;
            blocks[b].walk[column] = (blocks[b].weight * blocks[b].series[column] + from_before) / pivot;
        }
        carry[b] = link / pivot;
        link_before = link;
    }
    for (Size b = problem->blocks - 2; b >= 0; b--)
        for (int column = 0; column < SERIES; column++)
            blocks[b].walk[column] += carry[b] * blocks[b + 1].walk[column];
}

static Fit solve_with_walk(const Problem *problem, Block *blocks, double step, double *scratch) {
    /* trust = information / (information + the variance that the walk adds within the block) */
    for (Size b = 0; b < problem->blocks; b++) {
        const double *on_lag = blocks[b].within.at[LAG];
        const double moved = problem->steps_in_block * step * square(on_lag[OFFSET]);
        scale_equations(&blocks[b].within, on_lag[LAG] / (on_lag[LAG] + moved + problem->tiny));
    }
    smooth(problem, blocks, step, scratch);
    return solve(problem, blocks);
}

static void write_blocks(const Problem *problem, const Block *blocks, const double mean[SERIES], Fit fit,
                         PhaseTrack track, Size receiver) {
    for (Size b = 0; b < problem->blocks; b++) {
        const Size row = receiver * problem->blocks + b;
        track.score[row] = residual(blocks[b].within.at[LAG], fit);
        track.information[row] = blocks[b].within.at[LAG][LAG];
        /* rotation = e^{-j(φ + δ·t - τ·f)} */
        const double at_middle = residual(mean, fit) + residual(blocks[b].walk, fit) + fit.offset * problem->number[b];
        for (Size group = 0; group < problem->groups; group++) {
            const Size cell = b * problem->groups + group;
            const double phase = at_middle + fit.offset * problem->time[cell] - fit.lag * problem->frequency[cell];
            track.rotation[row * problem->groups + group] = single_phasor(phase * (-1 / TWO_PI));
        }
    }
}

void track_phases(Call *call) {
    Size receivers = ANY;
    Problem problem = {.blocks = ANY, .groups = ANY};
    const Complex *cross = INPUT(call, "cross", COMPLEX128, &receivers, &problem.blocks, &problem.groups);
    const double *floor = INPUT(call, "floor", FLOAT64, &receivers, &problem.groups);
    problem.frequency = INPUT(call, "frequency", FLOAT64, &problem.blocks, &problem.groups);
    problem.time = INPUT(call, "time", FLOAT64, &problem.blocks, &problem.groups);
    problem.number = input_indices(call, "number", &problem.blocks, MAX_SIZE);
    problem.tiny = constant(call, "TINY");
    problem.lag_sigma = constant(call, "_LAG_SIGMA_RAD");
    problem.offset_sigma = constant(call, "_OFFSET_SIGMA_RAD");
    problem.wander_sigmas = constant(call, "_WANDER_SIGMAS");
    problem.walk_about_line = constant(call, "_WALK_ABOUT_LINE");
    problem.steps_in_block = constant(call, "_STEPS_IN_BLOCK");
    problem.still = constant(call, "_STILL");
    const PhaseTrack track = output_track(call, receivers, problem.blocks, problem.groups);
    release_gil(call);

    Block *all_blocks = SCRATCH(call, Block, receivers, problem.blocks);
    Fit *steady = SCRATCH(call, Fit, receivers);
    double *means = SCRATCH(call, double, receivers, SERIES), *step = SCRATCH(call, double, receivers);
    double *scratch = SCRATCH(call, double, problem.blocks), greatest_step = 0;
    for (Size receiver = 0; receiver < receivers; receiver++) {
        Block *blocks = all_blocks + receiver * problem.blocks;
        for (Size b = 0; b < problem.blocks; b++) {
            const Complex *cells = cross + (receiver * problem.blocks + b) * problem.groups;
            blocks[b] = describe_block(&problem, b, cells, floor + receiver * problem.groups);
        }
        unwrap_phases(&problem, blocks);
        subtract_mean(&problem, blocks, means + receiver * SERIES);
        steady[receiver] = solve(&problem, blocks);
        step[receiver] = wander(&problem, blocks, steady[receiver]);
        greatest_step = at_least(greatest_step, step[receiver]);
    }
    for (Size receiver = 0; receiver < receivers; receiver++) {
        Block *blocks = all_blocks + receiver * problem.blocks;
        const Fit fit =
            greatest_step > 0 ? solve_with_walk(&problem, blocks, step[receiver], scratch) : steady[receiver];
        track.lag[receiver] = fit.lag;
        track.offset[receiver] = fit.offset;
        track.variance[receiver] = fit.lag_variance;
        track.coupling[receiver] = at_least(fit.lag_variance * steady[receiver].lag_information, 1);
        write_blocks(&problem, blocks, means + receiver * SERIES, fit, track, receiver);
    }
}
