/* What a kernel sees of Python: checked arguments, its twin's constants, results and scratch memory.
 *
 * A kernel takes its arguments in the order of its twin's parameters, and creates its results in the order of the
 * twin's result. None of these functions returns after a failure: it ends the call with a Python exception, and
 * everything that the call holds is released. Kernels therefore have no error paths of their own. */
#pragma once

#include <complex.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The kernels must notice NaN and infinity, and their sums must keep their order. */
#if defined(__FAST_MATH__) || __FINITE_MATH_ONLY__ || defined(__ASSOCIATIVE_MATH__)
#error "remove -ffast-math, -Ofast, -ffinite-math-only and -funsafe-math-optimizations from CFLAGS"
#endif

typedef int64_t Size;
typedef float complex Sample;
typedef double complex Complex;
typedef struct Call Call;
typedef enum { INT8, UINT8, INT16, INT64, FLOAT32, FLOAT64, COMPLEX64, COMPLEX128 } Type;

/* A dimension that is not known yet. The first array that has it sets it, and later arrays must agree. */
#define ANY ((Size) - 1)
/* Limit of every dimension and integer argument, so that the product of two cannot overflow. */
#define MAX_SIZE ((Size)1 << 30)

#define LIST_OF(type, ...) (int)(sizeof((type[]){__VA_ARGS__}) / sizeof(type)), ((type[]){__VA_ARGS__})

/* The next argument: an array in C order, with pointers to its dimensions. No dimension is 0. */
#define INPUT(call, name, type, ...) ((const void *)take_array(call, name, type, false, LIST_OF(Size *, __VA_ARGS__)))
/* The same for an array that the kernel changes. */
#define IN_PLACE(call, name, type, ...) take_array(call, name, type, true, LIST_OF(Size *, __VA_ARGS__))
/* The next result: an array with these dimensions, which the kernel must fill. */
#define OUTPUT(call, type, ...) new_array(call, type, LIST_OF(Size, __VA_ARGS__))
/* Memory with these dimensions that lasts until the call ends. */
#define SCRATCH(call, type, ...) ((type *)allocate(call, sizeof(type), false, LIST_OF(Size, __VA_ARGS__)))
#define ZEROS(call, type, ...) ((type *)allocate(call, sizeof(type), true, LIST_OF(Size, __VA_ARGS__)))

void *take_array(Call *call, const char *name, Type type, bool writable, int rank, Size *const shape[]);
void *new_array(Call *call, Type type, int rank, const Size shape[]);
void *allocate(Call *call, size_t item_size, bool zeroed, int rank, const Size shape[]);

/* The next argument: a matrix, or a list of equally long rows, of complex64. The rows may lie anywhere in memory. */
const Sample *const *input_rows(Call *call, const char *name, Size *count, Size *length);
Sample *const *in_place_rows(Call *call, const char *name, Size *count, Size *length);
/* The next argument: an int64 vector of indices from 0 to limit - 1. It is copied, so no thread can change it. */
const Size *input_indices(Call *call, const char *name, Size *count, Size limit);
Size input_integer(Call *call, const char *name, Size least, Size most);
double input_number(Call *call, const char *name);
/* Whether the next argument is an array of this type. */
bool next_has_type(Call *call, Type type);

/* The next result: a Python float or int, which starts at 0. */
double *output_number(Call *call);
Size *output_integer(Call *call);

/* A number from the module that defines the twin. */
double constant(Call *call, const char *name);
/* Raises ValueError unless the condition holds. */
void require(Call *call, bool condition, const char *message);
/* Lets other threads run, until the call ends or needs Python again. Scratch memory does not need Python. */
void release_gil(Call *call);

typedef void Kernel(Call *call);
/* The kernel with the name of this twin, or NULL. */
Kernel *find_kernel(const char *name);
