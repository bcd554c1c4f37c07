/* The Python module, and the only file that uses Python's API. See call.h. */
#define Py_LIMITED_API 0x030B0000
#include <Python.h>

#include <setjmp.h>
#include <stdlib.h>
#include <string.h>

#include "call.h"

enum { MAX_RESULTS = 12, CACHE_LINE = 64 };

/* Each type's name in numpy, and its format in the buffer protocol. */
static const struct {
    const char *name, *format;
    size_t size;
} TYPES[] = {
    [INT8] = {"int8", "b", 1},
    [UINT8] = {"uint8", "B", 1},
    [INT16] = {"int16", "h", 2},
    [INT64] = {"int64", sizeof(long) == 8 ? "l" : "q", 8},
    [FLOAT32] = {"float32", "f", 4},
    [FLOAT64] = {"float64", "d", 8},
    [COMPLEX64] = {"complex64", "Zf", 8},
    [COMPLEX128] = {"complex128", "Zd", 16},
};
enum { TYPE_COUNT = sizeof TYPES / sizeof *TYPES };

/* Set once, on import. */
static PyObject *numpy_empty, *numpy_types[TYPE_COUNT];

/* Something to release when a call ends. Members that are not in use are NULL. */
typedef struct Resource {
    struct Resource *next;
    PyObject *object;
    Py_buffer view;
    void *memory;
} Resource;

typedef struct {
    enum { ARRAY, NUMBER, INTEGER } kind;
    PyObject *array;
    double number;
    Size integer;
} Result;

struct Call {
    const char *kernel;
    PyObject *arguments, *constants;
    Py_ssize_t arguments_taken;
    Result results[MAX_RESULTS];
    int result_count;
    Resource *resources;
    PyThreadState *released_thread;
    jmp_buf on_failure;
};

/* --- The GIL, failures and resources --- */

void release_gil(Call *call) {
    if (!call->released_thread)
        call->released_thread = PyEval_SaveThread();
}

static void hold_gil(Call *call) {
    if (call->released_thread)
        PyEval_RestoreThread(call->released_thread);
    call->released_thread = NULL;
}

/* Ends the call with the exception that is set. */
static _Noreturn void propagate(Call *call) {
    longjmp(call->on_failure, 1);
}

#define FAIL(call, exception, format, ...) \
    (hold_gil(call), PyErr_Format(exception, "%s: " format, (call)->kernel, __VA_ARGS__), propagate(call))

static _Noreturn void fail_without_memory(Call *call) {
    FAIL(call, PyExc_MemoryError, "%s", "out of memory");
}

void require(Call *call, bool condition, const char *message) {
    if (!condition)
        FAIL(call, PyExc_ValueError, "%s", message);
}

static Resource *new_resource(Call *call) {
    Resource *resource = malloc(sizeof *resource);
    if (!resource)
        fail_without_memory(call);
    *resource = (Resource){.next = call->resources};
    call->resources = resource;
    return resource;
}

static void release_resources(Call *call) {
    while (call->resources) {
        Resource *resource = call->resources;
        call->resources = resource->next;
        if (resource->view.obj)
            PyBuffer_Release(&resource->view);
        Py_XDECREF(resource->object);
        free(resource->memory);
        free(resource);
    }
}

/* Passes on the result of a function that returns NULL after it has set an exception. */
static PyObject *checked(Call *call, PyObject *object) {
    if (!object)
        propagate(call);
    return object;
}

void *allocate(Call *call, size_t item_size, bool zeroed, int rank, const Size shape[]) {
    size_t bytes = item_size;
    for (int axis = 0; axis < rank; axis++)
        if (__builtin_mul_overflow(bytes, shape[axis], &bytes))
            fail_without_memory(call);
    Resource *resource = new_resource(call);
    void *memory;
    if (posix_memalign(&memory, CACHE_LINE, bytes ? bytes : 1) != 0)
        fail_without_memory(call);
    resource->memory = memory;
    return zeroed ? memset(memory, 0, bytes) : memory;
}

/* --- Arguments --- */

static PyObject *next_argument(Call *call, const char *name) {
    hold_gil(call);
    if (call->arguments_taken == PyTuple_Size(call->arguments))
        FAIL(call, PyExc_TypeError, "%s is missing", name);
    return PyTuple_GetItem(call->arguments, call->arguments_taken++);
}

static const Py_buffer *view_of(Call *call, PyObject *object, int flags) {
    Py_buffer *view = &new_resource(call)->view;
    if (PyObject_GetBuffer(object, view, flags) < 0)
        propagate(call);
    return view;
}

static bool has_type(const Py_buffer *view, Type type) {
    const char native_order = __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__ ? '<' : '>';
    const char *format = view->format;
    if (*format == '=' || *format == native_order)
        format++;
    return strcmp(format, TYPES[type].format) == 0 && (size_t)view->itemsize == TYPES[type].size;
}

bool next_has_type(Call *call, Type type) {
    PyObject *argument = next_argument(call, "an array");
    call->arguments_taken--;
    return has_type(view_of(call, argument, PyBUF_RECORDS_RO), type);
}

static void match_dimension(Call *call, const char *name, Py_ssize_t found, Size *expected) {
    if (found < 1 || found > MAX_SIZE)
        FAIL(call, PyExc_ValueError, "%s has a dimension of %zd", name, found);
    if (*expected != ANY && *expected != found)
        FAIL(call, PyExc_ValueError, "%s has a dimension of %zd instead of %lld", name, found, (long long)*expected);
    *expected = found;
}

/* The values of an array, after its type and shape are checked. Strided or unaligned values are copied. */
static void *values_of(Call *call, PyObject *array, const char *name, Type type, bool writable, int rank,
                       Size *const shape[]) {
    const Py_buffer *view = view_of(call, array, writable ? PyBUF_RECORDS : PyBUF_RECORDS_RO);
    if (!has_type(view, type))
        FAIL(call, PyExc_TypeError, "%s must be an array of %s", name, TYPES[type].name);
    if (view->ndim != rank)
        FAIL(call, PyExc_ValueError, "%s has %d dimensions instead of %d", name, view->ndim, rank);
    for (int axis = 0; axis < rank; axis++)
        match_dimension(call, name, view->shape[axis], shape[axis]);

    const size_t alignment = type >= COMPLEX64 ? TYPES[type].size / 2 : TYPES[type].size;
    if (PyBuffer_IsContiguous(view, 'C') && (uintptr_t)view->buf % alignment == 0)
        return view->buf;
    if (writable)
        FAIL(call, PyExc_ValueError, "%s must be contiguous and aligned", name);
    char *copy = SCRATCH(call, char, view->len);
    if (PyBuffer_ToContiguous(copy, view, view->len, 'C') < 0)
        propagate(call);
    return copy;
}

void *take_array(Call *call, const char *name, Type type, bool writable, int rank, Size *const shape[]) {
    return values_of(call, next_argument(call, name), name, type, writable, rank, shape);
}

static Sample *const *take_rows(Call *call, const char *name, bool writable, Size *count, Size *length) {
    PyObject *sequence = next_argument(call, name);
    const Py_ssize_t found = PySequence_Size(sequence);
    if (found < 0)
        propagate(call);
    match_dimension(call, name, found, count);
    Sample **rows = SCRATCH(call, Sample *, found);
    for (Py_ssize_t index = 0; index < found; index++) {
        Resource *row = new_resource(call);
        row->object = checked(call, PySequence_GetItem(sequence, index));
        rows[index] = values_of(call, row->object, name, COMPLEX64, writable, 1, &length);
    }
    return rows;
}

const Sample *const *input_rows(Call *call, const char *name, Size *count, Size *length) {
    return (const Sample *const *)take_rows(call, name, false, count, length);
}

Sample *const *in_place_rows(Call *call, const char *name, Size *count, Size *length) {
    return take_rows(call, name, true, count, length);
}

static Size within(Call *call, const char *name, long long value, long long least, long long most) {
    if (value < least || value > most)
        FAIL(call, PyExc_ValueError, "%s must be from %lld to %lld, not %lld", name, least, most, value);
    return value;
}

const Size *input_indices(Call *call, const char *name, Size *count, Size limit) {
    const Size *given = INPUT(call, name, INT64, count);
    Size *indices = SCRATCH(call, Size, *count);
    for (Size i = 0; i < *count; i++)
        indices[i] = within(call, name, given[i], 0, limit - 1);
    return indices;
}

Size input_integer(Call *call, const char *name, Size least, Size most) {
    const long long value = PyLong_AsLongLong(next_argument(call, name));
    if (value == -1 && PyErr_Occurred())
        propagate(call);
    return within(call, name, value, least, most);
}

static double as_number(Call *call, PyObject *object) {
    const double value = PyFloat_AsDouble(object);
    if (value == -1 && PyErr_Occurred())
        propagate(call);
    return value;
}

double input_number(Call *call, const char *name) {
    return as_number(call, next_argument(call, name));
}

double constant(Call *call, const char *name) {
    hold_gil(call);
    PyObject *value = PyDict_GetItemString(call->constants, name);
    if (!value)
        FAIL(call, PyExc_NameError, "the module of its twin does not define %s", name);
    return as_number(call, value);
}

/* --- Results --- */

static Result *next_result(Call *call) {
    require(call, call->result_count < MAX_RESULTS, "too many results");
    return &call->results[call->result_count++];
}

void *new_array(Call *call, Type type, int rank, const Size shape[]) {
    hold_gil(call);
    Resource *dimensions = new_resource(call), *array = new_resource(call);
    dimensions->object = checked(call, PyTuple_New(rank));
    for (int axis = 0; axis < rank; axis++)
        PyTuple_SetItem(dimensions->object, axis, checked(call, PyLong_FromLongLong(shape[axis])));
    array->object =
        checked(call, PyObject_CallFunctionObjArgs(numpy_empty, dimensions->object, numpy_types[type], NULL));
    *next_result(call) = (Result){.kind = ARRAY, .array = array->object};
    return view_of(call, array->object, PyBUF_WRITABLE)->buf;
}

double *output_number(Call *call) {
    Result *result = next_result(call);
    result->kind = NUMBER;
    return &result->number;
}

Size *output_integer(Call *call) {
    Result *result = next_result(call);
    result->kind = INTEGER;
    return &result->integer;
}

static PyObject *as_object(const Result *result) {
    if (result->kind == ARRAY)
        return Py_NewRef(result->array);
    return result->kind == NUMBER ? PyFloat_FromDouble(result->number) : PyLong_FromLongLong(result->integer);
}

/* A new reference to None, the only result, or a tuple of all results. */
static PyObject *packed_results(Call *call) {
    if (call->result_count == 0)
        return Py_NewRef(Py_None);
    if (call->result_count == 1)
        return as_object(&call->results[0]);
    Resource *tuple = new_resource(call);
    tuple->object = checked(call, PyTuple_New(call->result_count));
    for (int index = 0; index < call->result_count; index++)
        PyTuple_SetItem(tuple->object, index, checked(call, as_object(&call->results[index])));
    return Py_NewRef(tuple->object);
}

/* --- The module --- */

/* The call belongs to the caller, because a jump leaves this function's own variables undefined. */
static PyObject *attempt(Call *call) {
    if (setjmp(call->on_failure))
        return NULL;
    Kernel *kernel = find_kernel(call->kernel);
    require(call, kernel != NULL, "no such kernel");
    kernel(call);
    hold_gil(call);
    if (call->arguments_taken != PyTuple_Size(call->arguments))
        FAIL(call, PyExc_TypeError, "takes only %zd arguments", call->arguments_taken);
    return packed_results(call);
}

static PyObject *run(PyObject *Py_UNUSED(module), PyObject *arguments) {
    Call call = {0};
    if (!PyArg_ParseTuple(arguments, "sO!O!", &call.kernel, &PyDict_Type, &call.constants, &PyTuple_Type,
                          &call.arguments))
        return NULL;
    PyObject *results = attempt(&call);
    release_resources(&call);
    return results;
}

static PyObject *cpu_has_avx2(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(arguments)) {
#ifdef __x86_64__
    return PyBool_FromLong(__builtin_cpu_supports("avx2") && __builtin_cpu_supports("fma"));
#else
    return PyBool_FromLong(false);
#endif
}

static bool import_numpy(void) {
    PyObject *numpy = PyImport_ImportModule("numpy");
    if (!numpy)
        return false;
    numpy_empty = PyObject_GetAttrString(numpy, "empty");
    for (int type = 0; type < TYPE_COUNT && !PyErr_Occurred(); type++)
        numpy_types[type] = PyObject_CallMethod(numpy, "dtype", "s", TYPES[type].name);
    Py_DECREF(numpy);
    return !PyErr_Occurred();
}

static PyMethodDef methods[] = {
    {"run", run, METH_VARARGS, "run(name, constants, arguments): call a kernel."},
    {"cpu_has_avx2", cpu_has_avx2, METH_NOARGS, "Whether this processor can run the build for AVX2."},
    {NULL, NULL, 0, NULL},
};

/* The build defines MODULE_NAME, MODULE_INIT and SOURCE_CHECKSUM. */
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = MODULE_NAME, .m_size = -1, .m_methods = methods};

PyMODINIT_FUNC MODULE_INIT(void) {
    PyObject *module = import_numpy() ? PyModule_Create(&definition) : NULL;
    if (module && PyModule_AddStringConstant(module, "source_checksum", SOURCE_CHECKSUM) < 0)
        Py_CLEAR(module);
    return module;
}
