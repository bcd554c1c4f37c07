/* The kernels of heimdall/dsp/arrival/searching/cells.py. */
#include "arrays.h"

/* Spectra (receivers, blocks, groups, bins). Receiver 0 is the reference. */
typedef struct {
    const Sample *values;
    Size receivers, blocks, groups, bins;
} Spectra;

static Spectra input_spectra(Call *call) {
    Spectra spectra = {NULL, ANY, ANY, ANY, ANY};
    spectra.values =
        INPUT(call, "spectra", COMPLEX64, &spectra.receivers, &spectra.blocks, &spectra.groups, &spectra.bins);
    return spectra;
}

INLINE Size cell_index(Spectra spectra, Size receiver, Size block, Size group) {
    return (receiver * spectra.blocks + block) * spectra.groups + group;
}

INLINE const Sample *cell(Spectra spectra, Size receiver, Size block, Size group) {
    return spectra.values + cell_index(spectra, receiver, block, group) * spectra.bins;
}

/* --- normalise_groups --- */

/* Marks the bins of a group that exceed `line` times its median. */
static void mark_lines(bool *is_line, const float *power, Size bins, float line, float *scratch) {
    float lowest = power[0], highest = power[0];
    for (Size bin = 1; bin < bins; bin++) {
        lowest = power[bin] < lowest ? power[bin] : lowest;
        highest = power[bin] > highest ? power[bin] : highest;
    }
    if (highest <= line * lowest)
        return; /* The usual case needs no median. */
    const float median = select_rank(memcpy(scratch, power, bins * sizeof *power), bins, bins / 2);
    for (Size bin = 0; bin < bins; bin++)
        is_line[bin] |= power[bin] > line * median;
}

/* (Σ|X|)² / Σ|X|² over the blocks, at the receiver where it is greatest */
static double blocks_on(Spectra spectra, const float *power, Size bin, double tiny) {
    double most = 0;
    for (Size receiver = 0; receiver < spectra.receivers; receiver++) {
        double sum = 0;
        for (Size block = 0; block < spectra.blocks; block++)
            sum += magnitude_of(cell(spectra, receiver, block, 0)[bin]);
        most = at_least(most, square(sum) / (power[receiver * spectra.groups * spectra.bins + bin] + tiny));
    }
    return most;
}

/* `inside`, with 0 at steady lines and their neighbours. */
static const float *kept_bins(Call *call, Spectra spectra, const float *power, const float *inside, double line,
                              double steady_line, double tiny) {
    const Size band = spectra.groups * spectra.bins;
    bool *is_line = ZEROS(call, bool, band);
    float *scratch = SCRATCH(call, float, spectra.bins), *kept = SCRATCH(call, float, band);
    for (Size receiver = 0; receiver < spectra.receivers; receiver++)
        for (Size first = 0; first < band; first += spectra.bins)
            mark_lines(is_line + first, power + receiver * band + first, spectra.bins, (float)line, scratch);
    memcpy(kept, inside, band * sizeof *kept);
    for (Size bin = 0; bin < band; bin++)
        if (is_line[bin] && blocks_on(spectra, power, bin, tiny) >= steady_line * spectra.blocks)
            kept[bin > 0 ? bin - 1 : 0] = kept[bin] = kept[smaller(bin + 1, band - 1)] = 0;
    return kept;
}

void normalise_groups(Call *call) {
    Size receivers = ANY, blocks = ANY, groups = ANY, bins = ANY;
    Sample *values = IN_PLACE(call, "spectra", COMPLEX64, &receivers, &blocks, &groups, &bins);
    Size band = groups * bins;
    const float *inside = INPUT(call, "inside", FLOAT32, &band);
    const Size first_bin = input_integer(call, "first_bin", -MAX_SIZE, MAX_SIZE);
    const double *turns = INPUT(call, "turns_per_bin", FLOAT64, &receivers);
    const double tiny = constant(call, "TINY"), even = constant(call, "_EVEN");
    const double line = constant(call, "_LINE"), steady_line = constant(call, "_STEADY_LINE");
    Sample *factors = OUTPUT(call, COMPLEX64, receivers, groups, bins);
    float *group_power = OUTPUT(call, FLOAT32, receivers, groups);
    double *effective_bins = OUTPUT(call, FLOAT64, groups);
    double *centroid = OUTPUT(call, FLOAT64, groups);
    release_gil(call);

    const Spectra spectra = {values, receivers, blocks, groups, bins};
    float *power = ZEROS(call, float, receivers, band);
    for (Size receiver = 0; receiver < receivers; receiver++)
        for (Size block = 0; block < blocks; block++)
            add_power(power + receiver * band, cell(spectra, receiver, block, 0), band);
    const float *kept = kept_bins(call, spectra, power, inside, line, steady_line, tiny);

    /* factor = kept·e^{j2π·turns·(first_bin + k)} / √(the group's power) */
    float *gain = SCRATCH(call, float, band), *share = ZEROS(call, float, band);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        const float *own_power = power + receiver * band;
        for (Size group = 0; group < groups; group++) {
            const float total = (float)(real_dot(own_power + group * bins, kept + group * bins, bins) + tiny);
            const float unit = 1 / sqrtf(total);
            group_power[receiver * groups + group] = total;
            for (Size bin = group * bins; bin < (group + 1) * bins; bin++) {
                gain[bin] = kept[bin] * unit;
                share[bin] += kept[bin] * own_power[bin] / total;
            }
        }
        Sample *factor = factors + receiver * band;
        fill_phasors(factor, turns[receiver] * first_bin, turns[receiver], band);
        multiply_by_reals(factor, factor, gain, band);
        for (Size block = 0; block < blocks; block++) {
            Sample *spectrum = values + (receiver * blocks + block) * band;
            multiply(spectrum, spectrum, factor, band);
        }
    }

    /* effective bins = even / Σ (a bin's mean share)², centroid = Σ k·P_ref / Σ P_ref */
    for (Size group = 0; group < groups; group++) {
        double count = 0, squares = 0, total = 0, moment = 0;
        for (Size bin = group * bins; bin < (group + 1) * bins; bin++) {
            const double reference_power = kept[bin] * power[bin] + tiny;
            count += kept[bin];
            squares += square((double)share[bin] / receivers);
            total += reference_power;
            moment += reference_power * bin;
        }
        effective_bins[group] = at_most(even / (squares + tiny), count);
        centroid[group] = moment / total / band - 0.5;
    }
}

/* --- weighted_cells --- */

typedef struct {
    Complex *cross;      /* with the reference: (receivers, blocks, groups) */
    double *power;       /* (receivers, blocks, groups) */
    double *block_power; /* (receivers, blocks) */
} CellSums;

/* Also fills `coherence` (receivers, blocks) with |Σ cross|² / (P_ref·P). */
static CellSums sum_cells(Call *call, Spectra spectra, double tiny, double *coherence) {
    const CellSums sums = {
        SCRATCH(call, Complex, spectra.receivers, spectra.blocks, spectra.groups),
        SCRATCH(call, double, spectra.receivers, spectra.blocks, spectra.groups),
        SCRATCH(call, double, spectra.receivers, spectra.blocks),
    };
    for (Size receiver = 0; receiver < spectra.receivers; receiver++) {
        for (Size block = 0; block < spectra.blocks; block++) {
            Complex cross = 0;
            double power = 0;
            for (Size group = 0; group < spectra.groups; group++) {
                const Size index = cell_index(spectra, receiver, block, group);
                const Sample *own = cell(spectra, receiver, block, group);
                sums.cross[index] = dot(cell(spectra, 0, block, group), own, spectra.bins);
                sums.power[index] = energy(own, spectra.bins) + tiny;
                cross += sums.cross[index];
                power += sums.power[index];
            }
            sums.block_power[receiver * spectra.blocks + block] = power;
            coherence[receiver * spectra.blocks + block] = power_of(cross) / (sums.block_power[block] * power);
        }
    }
    return sums;
}

/* As `_block_weights`. */
static const double *block_weights(Call *call, Spectra spectra, const double *coherence, const double *power,
                                   double present, double crash, double tiny) {
    const Size blocks = spectra.blocks;
    double *coherent = ZEROS(call, double, blocks), *incoherent = ZEROS(call, double, blocks), best = 0;
    for (Size block = 0; block < blocks; block++) {
        for (Size receiver = 1; receiver < spectra.receivers; receiver++) {
            coherent[block] += coherence[receiver * blocks + block];
            incoherent[block] += power[receiver * blocks + block] * (1 - coherence[receiver * blocks + block]);
        }
        incoherent[block] = at_least(incoherent[block], tiny);
        best = at_least(best, coherent[block]);
    }
    float *with_signal = SCRATCH(call, float, blocks);
    Size count = 0;
    for (Size block = 0; block < blocks; block++)
        if (coherent[block] >= present * best)
            with_signal[count++] = (float)incoherent[block];
    require(call, count > 0, "the spectra are not finite");

    /* weight = min(crash·median / incoherent power, 1) */
    const double usual = select_rank(with_signal, count, count / 2);
    double *weight = SCRATCH(call, double, blocks);
    for (Size block = 0; block < blocks; block++)
        weight[block] = coherent[block] >= present * best ? at_most(crash * usual / incoherent[block], 1) : 0;
    return weight;
}

/* 1 where both a receiver and the reference have more than `share` of their weighted mean power, else 0 */
static void mark_loud(double *loud, Spectra spectra, const double *block_power, const double *weight, double share) {
    for (Size receiver = 0; receiver < spectra.receivers; receiver++) {
        const double *power = block_power + receiver * spectra.blocks;
        double weighted = 0, total = 0;
        for (Size block = 0; block < spectra.blocks; block++) {
            weighted += weight[block] * power[block];
            total += weight[block];
        }
        for (Size block = 0; block < spectra.blocks; block++) {
            const bool at_reference = receiver == 0 || loud[block] > 0;
            loud[receiver * spectra.blocks + block] = at_reference && power[block] > share * weighted / total;
        }
    }
}

/* The rms over the groups of Σ Im(conj X[k]·X[k + 1]), for the reference */
static double sweep_of(Spectra spectra) {
    double squares = 0;
    for (Size group = 0; group < spectra.groups; group++) {
        double sine = 0;
        for (Size block = 0; block < spectra.blocks; block++) {
            const Sample *x = cell(spectra, 0, block, group);
            sine += cimag(dot(x, x + 1, spectra.bins - 1));
        }
        squares += square(sine);
    }
    return sqrt(squares / spectra.groups);
}

/* Σ w·|cross| / norm, with norm = √(Σ w·P_ref · Σ w·P) over the blocks of a group */
static double group_coherence(Spectra spectra, CellSums sums, const double *weight, Size receiver, Size group,
                              double *norm) {
    double cross = 0, reference_power = 0, own_power = 0;
    for (Size block = 0; block < spectra.blocks; block++) {
        cross += weight[block] * magnitude_of(sums.cross[cell_index(spectra, receiver, block, group)]);
        reference_power += weight[block] * sums.power[cell_index(spectra, 0, block, group)];
        own_power += weight[block] * sums.power[cell_index(spectra, receiver, block, group)];
    }
    *norm = sqrt(reference_power * own_power);
    return cross / *norm;
}

void weighted_cells(Call *call) {
    const Spectra spectra = input_spectra(call);
    Size receivers = spectra.receivers, blocks = spectra.blocks, groups = spectra.groups;
    const double *values = INPUT(call, "values", FLOAT64, &groups);
    const double *turns = INPUT(call, "turns_per_hop", FLOAT64, &receivers);
    const double tiny = constant(call, "TINY"), max_snr = constant(call, "MAX_SNR");
    const double present = constant(call, "_PRESENT"), crash = constant(call, "_CRASH");
    const double loud_share = constant(call, "_LOUD");
    double *coherence = OUTPUT(call, FLOAT64, receivers, blocks);
    double *loud = OUTPUT(call, FLOAT64, receivers, blocks);
    double *mean_weight = output_number(call);
    double *sweep = output_number(call);
    release_gil(call);

    const CellSums sums = sum_cells(call, spectra, tiny, coherence);
    const double *weight = block_weights(call, spectra, coherence, sums.block_power, present, crash, tiny);
    mark_loud(loud, spectra, sums.block_power, weight, loud_share);
    *sweep = sweep_of(spectra);
    Size *number = SCRATCH(call, Size, blocks), count = 0;
    for (Size block = 0; block < blocks; block++) {
        *mean_weight += weight[block] / blocks;
        if (weight[block] != 0)
            number[count++] = block;
    }

    /* The shapes of the other results are known only now. */
    memcpy(OUTPUT(call, INT64, count), number, count * sizeof *number);
    Complex *cross = OUTPUT(call, COMPLEX128, receivers, count, groups);
    double *floor = OUTPUT(call, FLOAT64, receivers, groups);
    Sample *block_factor = OUTPUT(call, COMPLEX64, receivers, count);
    release_gil(call);

    double *gain = SCRATCH(call, double, groups);
    for (Size receiver = 0; receiver < receivers; receiver++) {
        /* Hannan and Thomson's weight 2n·g²/(1 - g²), over the size g·norm of the sum that it applies to */
        for (Size group = 0; group < groups; group++) {
            double norm;
            const double g = group_coherence(spectra, sums, weight, receiver, group, &norm);
            gain[group] = 2 * *mean_weight * values[group] * g / (at_least(1 - square(g), 1 / max_snr) * norm);
            floor[receiver * groups + group] = square(g) * values[group] / (2 * blocks);
        }
        for (Size i = 0; i < count; i++) {
            const Size block = number[i], row = receiver * count + i;
            const Complex advance = single_phasor(turns[receiver] * block);
            const Complex *unweighted = sums.cross + cell_index(spectra, receiver, block, 0);
            block_factor[row] = (Sample)(advance * sqrt(weight[block]));
            for (Size group = 0; group < groups; group++)
                cross[row * groups + group] = unweighted[group] * advance * (weight[block] * gain[group]);
        }
    }
}

/* --- pair_coherences --- */

void pair_coherences(Call *call) {
    const Spectra spectra = input_spectra(call);
    Size receivers = spectra.receivers, groups = spectra.groups, count = ANY;
    const Size *number = input_indices(call, "number", &count, spectra.blocks);
    const Sample *block_factor = INPUT(call, "block_factor", COMPLEX64, &receivers, &count);
    const Sample *rotation = INPUT(call, "rotation", COMPLEX64, &receivers, &count, &groups);
    const float *group_power = INPUT(call, "group_power", FLOAT32, &receivers, &groups);
    const double tiny = constant(call, "TINY");
    Complex *coherence = OUTPUT(call, COMPLEX128, groups, receivers, receivers);
    double *log_amplitude = OUTPUT(call, FLOAT64, groups, receivers);
    release_gil(call);

    const Size length = count * spectra.bins;
    Sample *aligned = SCRATCH(call, Sample, receivers, length);
    double *amplitude = SCRATCH(call, double, receivers);
    for (Size group = 0; group < groups; group++) {
        Complex *matrix = coherence + group * receivers * receivers;
        for (Size a = 0; a < receivers; a++) {
            /* Y = X·block factor·rotation */
            Sample *own = aligned + a * length;
            for (Size i = 0; i < count; i++) {
                const Sample factor = block_factor[a * count + i] * rotation[(a * count + i) * groups + group];
                scale(own + i * spectra.bins, cell(spectra, a, number[i], group), factor, spectra.bins);
            }
            const double power = creal(dot(own, own, length));
            amplitude[a] = sqrt(power + tiny);
            log_amplitude[group * receivers + a] = log(amplitude[a] * sqrt(group_power[a * groups + group]));

            /* C_ab = Σ Y_a·conj Y_b / (‖Y_a‖·‖Y_b‖) */
            matrix[a * receivers + a] = power / (power + tiny);
            for (Size b = 0; b < a; b++) {
                matrix[a * receivers + b] = dot(aligned + b * length, own, length) / (amplitude[a] * amplitude[b]);
                matrix[b * receivers + a] = conj(matrix[a * receivers + b]);
            }
        }
    }
}
