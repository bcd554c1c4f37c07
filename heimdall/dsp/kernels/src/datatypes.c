/* The kernel of heimdall/dsp/datatypes.py. It gives the same bits as its twin. */
#include "arrays.h"

enum { CHUNK = 512 }; /* Samples per channel that are converted at once, so that their codes stay in the cache. */

typedef struct {
    const char *codes; /* (length, channels, 2) */
    Sample *const *out;
    Size length, channels;
    float centre, full_scale;
} Dataset;

/* The type is a constant at each call, so that each type gets vector loops. */
INLINE void convert(Dataset dataset, Type type) {
    const size_t sample_bytes = type == INT16 ? 4 : 2;
    for (Size first = 0; first < dataset.length; first += CHUNK) {
        const Size count = smaller(CHUNK, dataset.length - first);
        for (Size channel = 0; channel < dataset.channels; channel++) {
            const char *source = dataset.codes + (first * dataset.channels + channel) * sample_bytes;
            int16_t gathered[2 * CHUNK];
            if (dataset.channels > 1) {
#pragma GCC unroll 8
                for (Size n = 0; n < count; n++)
                    memcpy((char *)gathered + n * sample_bytes, source + n * dataset.channels * sample_bytes,
                           sample_bytes);
                source = (const char *)gathered;
            }
            /* value = (code - centre) / full scale */
            float *restrict values = (float *)(dataset.out[channel] + first);
            for (Size i = 0; i < 2 * count; i++) {
                const int16_t code = type == INT16  ? ((const int16_t *)source)[i]
                                     : type == INT8 ? (int8_t)source[i]
                                                    : (uint8_t)source[i];
                values[i] = (code - dataset.centre) / dataset.full_scale;
            }
        }
    }
}

void scale_codes(Call *call) {
    Dataset dataset = {.length = ANY, .channels = ANY};
    Size components = 2;
    const Type type = next_has_type(call, UINT8) ? UINT8 : next_has_type(call, INT8) ? INT8 : INT16;
    dataset.codes = INPUT(call, "codes", type, &dataset.length, &dataset.channels, &components);
    dataset.centre = (float)input_number(call, "centre");
    dataset.full_scale = (float)input_number(call, "full_scale");
    dataset.out = in_place_rows(call, "out", &dataset.channels, &dataset.length);
    release_gil(call);

    if (type == UINT8)
        convert(dataset, UINT8);
    else if (type == INT8)
        convert(dataset, INT8);
    else
        convert(dataset, INT16);
}
