package io.tensorhold.client.checkpoint;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.tensorhold.client.checkpoint.TorchFile.Pickle;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** golden.pt was written by torch.save; golden_torch.json holds what PyTorch has in it. */
class TorchReadTest {
  @TempDir Path folder;
  private Path file;
  private JsonNode expected;

  @BeforeEach
  void write() throws IOException {
    file = Fixtures.write(folder, "golden.pt", Fixtures.golden("golden.pt"));
    expected = new ObjectMapper().readTree(Fixtures.golden("golden_torch.json"));
  }

  @Test
  void everyTensorHasTheBytesThatPyTorchHas() throws IOException {
    Fixtures.isGolden(file, expected);
  }

  @Test
  void dtypesAreThoseOfPyTorch() throws IOException {
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      assertThat(checkpoint.format()).isEqualTo("pt");
      Map.of(
              "w",
              DType.F32,
              "bf16",
              DType.BF16,
              "bool",
              DType.BOOL,
              "c64",
              DType.C64,
              "u16",
              DType.U16,
              "e4m3",
              DType.F8_E4M3,
              "e5m2",
              DType.F8_E5M2,
              "i64",
              DType.I64)
          .forEach(
              (name, dtype) ->
                  assertThat(Fixtures.entry(checkpoint, name).dtype()).as(name).isEqualTo(dtype));
    }
  }

  @Test
  void tensorsWithinAnotherOfTheSameStorageAreItsAliases() throws IOException {
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      assertThat(checkpoint.aliases())
          .containsExactly(
              new TensorAlias("tied", "w", 0),
              new TensorAlias("row", "w", 6),
              new TensorAlias("rows", "w", 6),
              new TensorAlias("flat", "w", 5));
    }
  }

  @Test
  void anyPieceOfAStridedTensorIsThePieceOfTheWhole() throws IOException {
    Random random = new Random(7);
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      for (String name : List.of("transposed", "permuted", "every.second", "column")) {
        TensorEntry tensor = Fixtures.entry(checkpoint, name);
        byte[] whole = Fixtures.read(checkpoint, tensor);
        for (int i = 0; i < 200; i++) {
          int from = random.nextInt(whole.length);
          int to = from + random.nextInt(whole.length - from + 1);
          ByteBuffer part = ByteBuffer.allocate(to - from);
          checkpoint.read(tensor, from, part);
          assertThat(part.array())
              .as("%s [%d, %d)", name, from, to)
              .isEqualTo(java.util.Arrays.copyOfRange(whole, from, to));
        }
      }
    }
  }

  @Test
  void whatIsWrittenIsReadBackWithItsAliases() throws IOException {
    Path copy = folder.resolve("copy.pt");
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      List<TensorSpec> specs =
          checkpoint.tensors().stream()
              .map(t -> new TensorSpec(t.name(), t.dtype(), t.shape()))
              .toList();
      try (TorchWriter writer = TorchWriter.create(copy, specs, checkpoint.aliases())) {
        List<String> aliases = checkpoint.aliases().stream().map(TensorAlias::name).toList();
        for (TensorEntry tensor : checkpoint.tensors()) {
          if (!aliases.contains(tensor.name())) {
            writer.write(tensor.name(), 0, ByteBuffer.wrap(Fixtures.read(checkpoint, tensor)));
          }
        }
        writer.finish();
      }
      try (Checkpoint again = Checkpoint.open(copy)) {
        assertThat(again.tensors()).isEqualTo(checkpoint.tensors());
        assertThat(again.aliases()).isEqualTo(checkpoint.aliases());
        for (TensorEntry tensor : again.tensors()) {
          assertThat(Fixtures.read(again, tensor)).isEqualTo(Fixtures.read(checkpoint, tensor));
        }
      }
    }
  }

  @Test
  void aFileThatIsNotFinishedIsNotThere() throws IOException {
    Path target = folder.resolve("half.pt");
    List<TensorSpec> specs = List.of(new TensorSpec("a", DType.U8, Shape.of(4)));
    try (TorchWriter writer = TorchWriter.create(target, specs, List.of())) {
      writer.write("a", 0, ByteBuffer.allocate(3));
      org.assertj.core.api.Assertions.assertThatThrownBy(writer::finish)
          .isInstanceOf(IllegalStateException.class)
          .hasMessageContaining("byte 3 of \"data/0\"");
    }
    assertThat(folder.toFile().list()).containsExactly("golden.pt");
  }

  private static final int[] TWO = {2};
  private static final int[] ONE = {1};

  private Map<String, byte[]> read(Pickle value) throws IOException {
    return Fixtures.readAll(
        Fixtures.write(folder, "made.pt", TorchFile.of(value.ops("."), 16).bytes()));
  }

  /** Each of these is in files that people have; none is needed, looked up or run. */
  @Test
  void whatStandsBesideTensorsIsLeftOut() throws IOException {
    Pickle beside = new Pickle().op(0x95).int4(0).int4(0).ops("}(");
    beside.text("w").tensor(4, 0, TWO, ONE);
    beside.text("object").global("own", "Class").ops(")\u0081}").text("rate").ops("Nsb");
    beside.text("slots").global("own", "Class").ops(")\u0081N}\u0086b");
    beside.text("call").global("builtins", "getattr").ops("NN\u0086R)R");
    beside.text("set").global("builtins", "set").ops("](K\1K\2e\u0085R");
    beside.text("sets").ops("\u008f(K\1K\2\u0090");
    beside.text("frozen").ops("(K\1\u0091\u0094");
    beside.text("name").ops("\u008c\3own\u008c\5Class\u0093");
    beside.text("bytes").ops("C\3abc");
    beside.text("more bytes").ops("B\3\0\0\0abc");
    beside.text("seed").ops("\u008a\t123456789");
    beside.text("not UTF-8").ops("X\1\0\0\0\u00ff");
    beside.text("long text").text("x".repeat((1 << 20) + 1));
    beside.text("keys").ops("}(N}G12345678}K\1K\2\u0086}(\u0091}u");
    beside.text("a key that is long").ops("}").text("k".repeat(5000)).ops("]s");
    beside.text("popped").ops("]N0(NN1");
    assertThat(read(beside.ops("u"))).containsOnlyKeys("w");
  }

  @Test
  void kindsOfDictsListsAndTuplesHoldTensors() throws IOException {
    Pickle kinds = new Pickle().ops("}(");
    kinds.text("dict").global("own", "Dict").ops(")R").text("a").tensor(4, 0, TWO, ONE).ops("s");
    kinds.text("list").global("own", "List").ops(")\u0081").tensor(4, 0, TWO, ONE).ops("a");
    kinds.text("tuple").global("own", "Tuple").ops("N").tensor(4, 0, TWO, ONE).ops("\u0086\u0081");
    kinds.text("of Python 2").global("collections", "OrderedDict").ops("]](").text("b");
    kinds.tensor(4, 0, TWO, ONE).ops("ea\u0085R");
    kinds.text("keys").ops("}K\1U\1a\u0086").tensor(4, 0, TWO, ONE).ops("s");
    assertThat(read(kinds.ops("u")))
        .containsOnlyKeys("dict.a", "list.0", "tuple.1", "of Python 2.b", "keys.(1, 'a')");
  }

  @Test
  void moduleThatWasSavedWholeIsNamedAsItsStateDict() throws IOException {
    Pickle module = new Pickle().global("own", "Net").ops(")\u0081}(");
    module.text("_parameters").ops("}").text("scale").tensor(4, 0, TWO, ONE).ops("s");
    module.text("_buffers").ops("}(").text("mean").tensor(4, 0, TWO, ONE);
    module.text("cache").tensor(4, 0, TWO, ONE).ops("u");
    module.text("_non_persistent_buffers_set").global("builtins", "set").ops("]").text("cache");
    module.ops("a\u0085R").text("_modules").ops("}").text("fc");
    module.global("torch.nn.modules.linear", "Linear").ops(")\u0081}(").text("_modules").ops("}");
    module.text("_parameters").ops("}").text("weight").tensor(4, 0, TWO, ONE).ops("subs");
    module.text("attribute").tensor(4, 0, TWO, ONE).ops("ub");
    assertThat(read(module)).containsOnlyKeys("scale", "mean", "fc.weight");
  }

  @Test
  void fileOfBeforePyTorch16IsRead() throws IOException {
    Pickle value = Pickle.legacy().ops("}").text("w").tensor(4, 1, TWO, ONE).ops("s.");
    Path old = Fixtures.write(folder, "old.pt", TorchFile.legacy(value, 4));
    byte[] expected = {0, 0, 0, 0x40, 0, 0, 0x40, 0x40}; // 2 and 3
    assertThat(Fixtures.readAll(old).get("w")).isEqualTo(expected);
  }

  /** Python's own pickle has each storage as bytes, which are a file of torch.save themselves. */
  @Test
  void pickleOfPythonIsRead() throws IOException {
    byte[] storage = TorchFile.legacy(Pickle.legacy().storage(4).ops("."), 4);
    Pickle value = new Pickle().ops("}").text("w").global("torch._utils", "_rebuild_tensor_v2");
    value.op('(').embedded(storage).number(2).tuple(TWO).tuple(ONE).op(0x89).orderedDict();
    value.ops("tRs.");
    byte[] expected = {0, 0, 0x40, 0x40, 0, 0, (byte) 0x80, 0x40}; // 3 and 4
    Path pickle = Fixtures.write(folder, "dumped.pt", value.bytes());
    assertThat(Fixtures.readAll(pickle).get("w")).isEqualTo(expected);
  }

  /** Protocol 2, which torch.save uses, has the bytes of an array as a text. */
  @Test
  @Tag("long")
  void piecesOfAnArrayOfNumpyInFortransOrderAreRead() throws IOException {
    StringBuilder text = new StringBuilder();
    for (int i = 0; i < 80_000; i++) {
      text.append((char) (((i * 31) >> 3) & 255));
    }
    Pickle value = new Pickle().global("numpy._core.multiarray", "_reconstruct").ops(")R(");
    value.number(1).tuple(200, 400).global("numpy", "dtype").text("u1").ops("\u0085R\u0088");
    value.global("_codecs", "encode").text(text.toString()).text("latin1").ops("\u0086Rtb.");
    Path path = Fixtures.write(folder, "array.pt", TorchFile.of(value).bytes());
    try (Checkpoint checkpoint = Checkpoint.open(path)) {
      TensorEntry array = checkpoint.tensors().getFirst();
      assertThat(array.name()).isEqualTo("tensor");
      for (int from = 0; from < 80_000; from += 9_999) {
        ByteBuffer piece = ByteBuffer.allocate(Math.min(12_345, 80_000 - from));
        checkpoint.read(array, from, piece);
        byte[] right = new byte[piece.capacity()];
        for (int i = 0; i < right.length; i++) {
          right[i] = (byte) text.charAt((from + i) / 400 + (from + i) % 400 * 200);
        }
        assertThat(piece.array()).isEqualTo(right);
      }
    }
  }

  @Test
  void expandedTensorIsReadAndOneThatIsMuchLongerThanItsFileIsNamed() throws IOException {
    int[] dims = {2, 3, 50};
    Pickle expanded = Pickle.dict().tensor(4, 1, dims, new int[] {1, 0, 0}).ops("u.");
    byte[] storage = new byte[16];
    storage[4] = 1;
    storage[8] = 2;
    TorchFile whole = TorchFile.of(expanded).add("a/data/0", storage);
    byte[] read = Fixtures.readAll(Fixtures.write(folder, "w.pt", whole.bytes())).get("w");
    byte[] right = new byte[1200];
    for (int i = 0; i < right.length; i += 4) {
      right[i] = (byte) (i < 600 ? 1 : 2);
    }
    assertThat(read).isEqualTo(right);
    Pickle longer = Pickle.dict().tensor(4, 0, new int[] {1 << 20}, new int[] {0}).ops("u.");
    Path path = Fixtures.write(folder, "longer.pt", TorchFile.of(longer, 16).bytes());
    Fixtures.refusal(path).contains("\"w\"", "expand");
  }

  @Test
  void tensorThatCannotBeReadIsNamed() throws IOException {
    Pickle sparse = Pickle.dict().global("torch._utils", "_rebuild_sparse_tensor").ops(")Ru.");
    Path path = Fixtures.write(folder, "sparse.pt", TorchFile.of(sparse, 16).bytes());
    Fixtures.refusal(path).contains("\"w\"", "_rebuild_sparse_tensor", "to_dense");
  }
}
