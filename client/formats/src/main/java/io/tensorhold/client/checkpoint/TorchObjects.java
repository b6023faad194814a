package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.client.checkpoint.PickleValue.Bytes;
import io.tensorhold.client.checkpoint.PickleValue.Dict;
import io.tensorhold.client.checkpoint.PickleValue.Global;
import io.tensorhold.client.checkpoint.PickleValue.Instance;
import io.tensorhold.client.checkpoint.PickleValue.Items;
import io.tensorhold.client.checkpoint.PickleValue.None;
import io.tensorhold.client.checkpoint.PickleValue.NumpyCall;
import io.tensorhold.client.checkpoint.PickleValue.Scalar;
import io.tensorhold.client.checkpoint.PickleValue.Skipped;
import io.tensorhold.client.checkpoint.PickleValue.Storage;
import io.tensorhold.client.checkpoint.PickleValue.TensorView;
import io.tensorhold.client.checkpoint.PickleValue.Tuple;
import io.tensorhold.client.checkpoint.PickleValue.Unreadable;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * What the names in a pickle of PyTorch mean when they are called: the containers of a state dict,
 * and tensors on storages. Every other name makes an {@link Instance}, which is data; nothing is
 * looked up or run.
 */
final class TorchObjects {
  static final String ORDERED_DICT = "collections.OrderedDict";
  private static final String SIZE = "torch.Size";
  static final String TENSOR = "torch._utils._rebuild_tensor_v2";
  static final String TENSOR_OF_DTYPE = "torch._utils._rebuild_tensor_v3";
  private static final String FIRST_TENSOR = "torch._utils._rebuild_tensor";
  private static final String EMBEDDED = "torch.storage._load_from_bytes";
  private static final String TENSOR_OF_CLASS = "torch._tensor._rebuild_from_type_v2";

  /** Calls that put something around their first argument, a tensor. */
  private static final Set<String> WRAPPERS =
      Set.of(
          "torch._utils._rebuild_parameter",
          "torch._utils._rebuild_parameter_with_state",
          "torch.nn.parameter.Parameter",
          "torch.autograd.variable.Variable");

  private static final Set<String> SETS = Set.of("builtins.set", "__builtin__.set");
  static final String UNTYPED = "torch.storage.UntypedStorage";

  private static final Unreadable CONJUGATED =
      new Unreadable(
          "is conjugated, negated, or otherwise not as its bytes are: save it as"
              + " tensor.resolve_conj().resolve_neg()");

  private static final Map<String, Global> KNOWN = new HashMap<>();

  /** Storage types by name; the untyped one has no dtype and is not among them. */
  static final Map<DType, String> STORAGES =
      Map.ofEntries(
          Map.entry(DType.F64, "torch.DoubleStorage"),
          Map.entry(DType.F32, "torch.FloatStorage"),
          Map.entry(DType.F16, "torch.HalfStorage"),
          Map.entry(DType.BF16, "torch.BFloat16Storage"),
          Map.entry(DType.I64, "torch.LongStorage"),
          Map.entry(DType.I32, "torch.IntStorage"),
          Map.entry(DType.I16, "torch.ShortStorage"),
          Map.entry(DType.I8, "torch.CharStorage"),
          Map.entry(DType.U8, "torch.ByteStorage"),
          Map.entry(DType.BOOL, "torch.BoolStorage"),
          Map.entry(DType.C64, "torch.ComplexFloatStorage"),
          Map.entry(DType.C128, "torch.ComplexDoubleStorage"));

  /** Dtypes by name; those without a storage type of their own lie in untyped storages. */
  static final Map<DType, String> DTYPES =
      Map.ofEntries(
          Map.entry(DType.F64, "torch.float64"),
          Map.entry(DType.F32, "torch.float32"),
          Map.entry(DType.F16, "torch.float16"),
          Map.entry(DType.BF16, "torch.bfloat16"),
          Map.entry(DType.I64, "torch.int64"),
          Map.entry(DType.I32, "torch.int32"),
          Map.entry(DType.I16, "torch.int16"),
          Map.entry(DType.I8, "torch.int8"),
          Map.entry(DType.U8, "torch.uint8"),
          Map.entry(DType.BOOL, "torch.bool"),
          Map.entry(DType.C64, "torch.complex64"),
          Map.entry(DType.U16, "torch.uint16"),
          Map.entry(DType.U32, "torch.uint32"),
          Map.entry(DType.U64, "torch.uint64"),
          Map.entry(DType.F8_E4M3, "torch.float8_e4m3fn"),
          Map.entry(DType.F8_E5M2, "torch.float8_e5m2"),
          Map.entry(DType.F8_E8M0, "torch.float8_e8m0fnu"),
          Map.entry(DType.F8_E4M3FNUZ, "torch.float8_e4m3fnuz"),
          Map.entry(DType.F8_E5M2FNUZ, "torch.float8_e5m2fnuz"),
          Map.entry(DType.C128, "torch.complex128"));

  static final Map<String, DType> STORAGE_DTYPES = new HashMap<>();
  private static final Map<String, DType> DTYPES_BY_NAME = new HashMap<>();

  static {
    for (String name :
        List.of(
            ORDERED_DICT,
            SIZE,
            FIRST_TENSOR,
            TENSOR,
            TENSOR_OF_DTYPE,
            TENSOR_OF_CLASS,
            EMBEDDED,
            UNTYPED)) {
      KNOWN.put(name, new Global(name));
    }
    WRAPPERS.forEach(name -> KNOWN.put(name, new Global(name)));
    STORAGES.forEach((dtype, name) -> STORAGE_DTYPES.put(name, dtype));
    DTYPES.forEach((dtype, name) -> DTYPES_BY_NAME.put(name, dtype));
    STORAGE_DTYPES.keySet().forEach(name -> KNOWN.put(name, new Global(name)));
    DTYPES_BY_NAME.keySet().forEach(name -> KNOWN.put(name, new Global(name)));
  }

  private final OpenFile file;

  private final HeapBudget heap;
  private final TorchStorages storages;

  /** The first name that is not known. */
  private @Nullable String unknown;

  /**
   * @param records the archive; null: the pickle is in none
   */
  TorchObjects(OpenFile file, @Nullable ZipRecords records, HeapBudget heap) {
    this(file, records, heap, false);
  }

  /**
   * @param isEmbedded whether the pickle is itself a storage of another one
   */
  TorchObjects(OpenFile file, @Nullable ZipRecords records, HeapBudget heap, boolean isEmbedded) {
    this.file = file;
    this.storages = new TorchStorages(file, records, heap, isEmbedded);
    this.heap = heap;
  }

  TorchStorages storages() {
    return storages;
  }

  /** The first name that is not known; null if all are. */
  @Nullable String unknown() {
    return unknown;
  }

  Global global(String name) throws CheckpointException {
    Global known = KNOWN.get(name);
    if (known != null) {
      return known;
    }
    heap.take(16 + HeapBudget.text(name));
    if (unknown == null && !SETS.contains(name)) {
      unknown = name;
    }
    return new Global(name);
  }

  PickleValue call(Global callable, List<PickleValue> arguments) throws IOException {
    String name = callable.name();
    if (WRAPPERS.contains(name)) {
      count(callable, arguments, 1, 4);
      PickleValue wrapped = arguments.getFirst();
      if (!(wrapped instanceof TensorView || wrapped instanceof Unreadable)) {
        throw bad("a parameter is made of " + describe(wrapped));
      }
      return wrapped;
    }
    if (SETS.contains(name)) {
      return arguments.size() == 1 && arguments.getFirst() instanceof Items items
          ? items
          : new Items(new ArrayList<>(0));
    }
    return switch (name) {
      case ORDERED_DICT -> {
        count(callable, arguments, 0, 0);
        yield new Dict();
      }
      case SIZE -> {
        count(callable, arguments, 1, 1);
        yield new Tuple(tuple("torch.Size", arguments.getFirst()));
      }
      case FIRST_TENSOR -> {
        count(callable, arguments, 4, 4);
        yield tensor(arguments, null);
      }
      case TENSOR -> {
        count(callable, arguments, 6, 7);
        checkHooks(arguments.get(5));
        yield isAsItsBytes(arguments, 6) ? tensor(arguments, null) : CONJUGATED;
      }
      case TENSOR_OF_DTYPE -> {
        count(callable, arguments, 7, 8);
        checkHooks(arguments.get(5));
        if (!(arguments.get(6) instanceof Global dtype)) {
          throw bad("a tensor's dtype is " + describe(arguments.get(6)));
        }
        if (!DTYPES_BY_NAME.containsKey(dtype.name())) {
          yield new Unreadable(
              "is of " + quote(dtype.name()) + ", which is not a known dtype: save it as another");
        }
        yield isAsItsBytes(arguments, 7)
            ? tensor(arguments, DTYPES_BY_NAME.get(dtype.name()))
            : CONJUGATED;
      }
      case TENSOR_OF_CLASS -> {
        count(callable, arguments, 4, 4);
        if (!(arguments.getFirst() instanceof Global maker)
            || maker.name().equals(TENSOR_OF_CLASS)) {
          throw bad("a tensor is made by " + describe(arguments.getFirst()));
        }
        yield call(maker, tuple("what a tensor is made of", arguments.get(2)));
      }
      case EMBEDDED -> {
        count(callable, arguments, 1, 1);
        yield storages.embedded(arguments.getFirst());
      }
      default -> other(callable, arguments);
    };
  }

  private PickleValue other(Global callable, List<PickleValue> arguments)
      throws CheckpointException {
    String name = callable.name();
    if (KNOWN.containsKey(name)) {
      throw bad("calls " + quote(name) + ", which is not to be called");
    }
    if (name.startsWith("torch.") && name.contains("._rebuild_")) {
      return new Unreadable(
          "is made by %s, and only dense tensors with bytes of their own can be read: save it as one,"
                  .formatted(quote(name))
              + " such as tensor.to_dense(), tensor.dequantize() or, of a DTensor, tensor.full_tensor()");
    }
    return NumpyArrays.CALLS.contains(name)
        ? new NumpyCall(name, arguments)
        : new Instance(name, List.of());
  }

  private void count(Global callable, List<PickleValue> arguments, int least, int most)
      throws CheckpointException {
    if (arguments.size() < least || arguments.size() > most) {
      throw bad(
          "calls %s with %d arguments, expected %d to %d"
              .formatted(callable.name(), arguments.size(), least, most));
    }
  }

  private void checkHooks(PickleValue value) throws CheckpointException {
    if (!(value instanceof Dict hooks) || !hooks.entries().isEmpty()) {
      throw bad("a tensor has hooks: " + describe(value));
    }
  }

  private static boolean isAsItsBytes(List<PickleValue> arguments, int metadata) {
    return arguments.size() == metadata
        || arguments.get(metadata) instanceof None
        || (arguments.get(metadata) instanceof Dict dict && dict.entries().isEmpty());
  }

  /** The tensor of (storage, offset, size, strides, …). */
  private PickleValue tensor(List<PickleValue> arguments, @Nullable DType given)
      throws CheckpointException {
    if (arguments.getFirst() instanceof Unreadable unreadable) {
      return unreadable;
    }
    if (!(arguments.getFirst() instanceof Storage storage)) {
      throw bad("a tensor is made on " + describe(arguments.getFirst()) + ", not on a storage");
    }
    DType dtype = given != null ? given : storage.dtype();
    if (dtype == null && storage.type().equals(UNTYPED)) {
      throw bad("a tensor on the untyped storage " + quote(storage.key()) + " has no dtype");
    }
    if (dtype == null) {
      return new Unreadable(
          "lies in a "
              + storage.type()
              + ", whose elements are not known: save it as another dtype");
    }
    if (!(arguments.get(1) instanceof Scalar(Long offset)) || offset < 0) {
      throw bad("a tensor's offset is " + describe(arguments.get(1)));
    }
    long[] dims = numbers("a tensor's size", arguments.get(2));
    long[] strides = numbers("a tensor's strides", arguments.get(3));
    if (dims.length != strides.length) {
      throw bad("a tensor has " + dims.length + " dimensions and " + strides.length + " strides");
    }
    Shape shape = checkExtent(storage, dtype, offset, dims, strides);
    return new TensorView(storage, dtype, offset, shape, strides);
  }

  /** Every element must lie in the storage. */
  private Shape checkExtent(Storage storage, DType dtype, long offset, long[] dims, long[] strides)
      throws CheckpointException {
    long there = storage.bytes() / dtype.bytes(1);
    Shape shape;
    long elements;
    long last = offset;
    try {
      shape = Shape.of(dims);
      elements = shape.elements();
      dtype.bytes(elements);
      for (int d = 0; d < dims.length && elements > 0; d++) {
        last = Math.addExact(last, Math.multiplyExact(dims[d] - 1, strides[d]));
      }
    } catch (ArithmeticException | IllegalArgumentException e) {
      throw bad("a tensor's size overflows: " + java.util.Arrays.toString(dims));
    }
    if (elements > 0 && last >= there) {
      throw bad(
          "a tensor reaches to element %d of the storage %s, which has %d"
              .formatted(last, quote(storage.key()), there));
    }
    return shape;
  }

  private long[] numbers(String what, PickleValue value) throws CheckpointException {
    List<PickleValue> items = tuple(what, value);
    if (items.size() > Shape.MAX_RANK) {
      throw bad(what + " has " + items.size() + " numbers, the limit is " + Shape.MAX_RANK);
    }
    long[] numbers = new long[items.size()];
    for (int i = 0; i < numbers.length; i++) {
      if (!(items.get(i) instanceof Scalar(Long number)) || number < 0) {
        throw bad(what + " has " + describe(items.get(i)) + ", allowed are numbers from 0 on");
      }
      numbers[i] = number;
    }
    return numbers;
  }

  private List<PickleValue> tuple(String what, PickleValue value) throws CheckpointException {
    if (value instanceof Tuple(List<PickleValue> items)) {
      return items;
    }
    throw bad(what + " is " + describe(value) + ", not a tuple");
  }

  static String describe(PickleValue value) {
    return switch (value) {
      case None _ -> "None";
      case Scalar(String text) -> "the text " + quote(text);
      case Scalar(Object scalar) -> scalar.toString();
      case Tuple(List<PickleValue> items) -> "a tuple of " + items.size();
      case Items(var items) -> "a list of " + items.size();
      case Dict _ -> "a dict";
      case Global(String name) -> quote(name);
      case Storage _ -> "a storage";
      case TensorView _ -> "a tensor";
      case Unreadable _ -> "a tensor that can't be read";
      case Skipped(String what) -> what;
      case Bytes bytes -> bytes.length() + " bytes";
      case NumpyCall call -> "what " + quote(call.name()) + " made";
      case Instance object -> "an object of " + quote(object.type());
    };
  }

  private CheckpointException bad(String problem) {
    return CheckpointException.damaged(file.path(), "data.pkl " + problem);
  }
}
