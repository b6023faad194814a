package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.DelayCompensation;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.Rounding;
import io.tensorhold.numerics.Schedule;
import io.tensorhold.numerics.StateCodec;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RoundLayout;
import io.tensorhold.server.store.RowLayout;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * Specification of a parameter, as far as a shard needs it to apply pushes.
 *
 * <p>It reaches the shard through the shard's own log before the first push, so that a replay needs
 * nothing else.
 *
 * @param id unique in the cluster, never reused
 * @param elements of the whole tensor; 0 for a table
 * @param updates rule for gradients; null if the parameter takes none
 * @param kind a dense tensor, or the settings of a table
 * @param parents of a fork's tensor: a block that was not changed here is read from the first
 *     parent that has it
 * @param rounds how gradients are merged before they make a step; null if each makes one
 */
public record ParameterRecord(
    long id,
    DType dtype,
    Codec codec,
    long elements,
    int blockElements,
    @Nullable UpdateRule updates,
    ParameterKind kind,
    List<ForkParent> parents,
    @Nullable RoundRule rounds) {

  private static final int FORMAT = 2;

  /** Format of a table: its settings, then the rest of format 2. */
  private static final int TABLE = 3;

  /** Format of a table that does not admit every row. */
  private static final int ADMITTING = 4;

  /** Format of a dense tensor with delay compensation: format 2, then its settings. */
  private static final int DELAY = 5;

  /** Format of a fork's tensor: its parents, then the record that it would have without them. */
  private static final int FORKED = 6;

  /** Format of a tensor with rounds: their rule, then the record that it would have without. */
  private static final int ROUNDS = 7;

  /** Former format with only the kind and the hyper-parameters of the optimizer. */
  private static final int OPTIMIZER_ALONE = 1;

  /** A parameter without rounds. */
  public ParameterRecord(
      long id,
      DType dtype,
      Codec codec,
      long elements,
      int blockElements,
      @Nullable UpdateRule updates,
      ParameterKind kind,
      List<ForkParent> parents) {
    this(id, dtype, codec, elements, blockElements, updates, kind, parents, null);
  }

  /** A dense tensor. */
  public ParameterRecord(
      long id,
      DType dtype,
      Codec codec,
      long elements,
      int blockElements,
      @Nullable UpdateRule updates) {
    this(id, dtype, codec, elements, blockElements, updates, ParameterKind.Tensor.DENSE, List.of());
  }

  /** A tensor or a table that is not a fork's. */
  public ParameterRecord(
      long id,
      DType dtype,
      Codec codec,
      long elements,
      int blockElements,
      @Nullable UpdateRule updates,
      ParameterKind kind) {
    this(id, dtype, codec, elements, blockElements, updates, kind, List.of());
  }

  /** By its id alone: every push puts its records in a set, and rules take long to hash. */
  @Override
  public int hashCode() {
    return Long.hashCode(id);
  }

  /** Whether it is a table, and not a dense tensor. */
  public boolean isTable() {
    return kind instanceof TableSettings;
  }

  /** Settings of the table, which the parameter must be. */
  public TableSettings settings() {
    return (TableSettings) kind;
  }

  /** Size of the weights of a table's row. */
  public int rowWeightBytes() {
    return (int) codec.bytes(dtype, settings().dim());
  }

  /** Size of a table's row as it is stored: header, weights and optimizer state. */
  public int rowBytes() {
    long state = updates == null ? 0 : updates.stateBytes(settings().dim());
    return (int) RowLayout.bytes(rowWeightBytes(), state);
  }

  /** Size of a table's row in a RESTORE: u32 optimizer steps, weights and optimizer state. */
  public int restoredRowBytes() {
    return Integer.BYTES + rowBytes() - RowLayout.HEADER_BYTES;
  }

  /** Number of blocks of the whole tensor. */
  public int blocks() {
    return Blocks.count(elements, blockElements);
  }

  /** Number of elements of a block. */
  public int elementsIn(int block) {
    return Blocks.elementsIn(elements, blockElements, block);
  }

  /** Size of the weights of a block. */
  public long weightBytes(int block) {
    return codec.bytes(dtype, elementsIn(block));
  }

  /**
   * Size of the optimizer state of a block, with the past weights that delay compensation needs, or
   * its open round.
   */
  public long stateBytes(int block) {
    return updates == null
        ? 0
        : updates.stateBytes(elementsIn(block))
            + pastWeights() * weightBytes(block)
            + (rounds == null ? 0 : RoundLayout.bytes(elementsIn(block)));
  }

  /** Number of past weights that a block stores for delay compensation. */
  public int pastWeights() {
    return updates == null || updates.delay() == null ? 0 : updates.delay().steps();
  }

  /** Size of a whole block as it is stored. */
  public long blockBytes(int block) {
    return BlockLayout.bytes(weightBytes(block), stateBytes(block));
  }

  /** Whether a RESTORE of so many bytes has a block's optimizer slots alone. */
  public boolean restoresSlots(int block, long bytes) {
    return updates != null && bytes == BlockLayout.bytes(0, updates.stateBytes(elementsIn(block)));
  }

  /** A block that no push has reached: weights of zero, and initial optimizer state. */
  public BlockBuffer zeroBlock(int block) {
    MemorySegment memory = OffHeap.allocate(blockBytes(block));
    BlockLayout.clear(memory, codec.id(), elementsIn(block), weightBytes(block), stateBytes(block));
    if (trained()) {
      long state = BlockLayout.stateOffset(memory);
      rule().initialize(Kernels.best(), memory, state, elementsIn(block));
    }
    return new BlockBuffer(memory, -1);
  }

  /** The header that remains of a block that was damaged on disk without another copy. */
  public BlockBuffer lostBlock(int block) {
    MemorySegment memory = OffHeap.allocate(BlockLayout.HEADER_BYTES);
    BlockLayout.clear(memory, codec.id(), elementsIn(block), 0, 0);
    return new BlockBuffer(memory, -1);
  }

  /** A buffer to receive weights into, which are undefined until then; without optimizer state. */
  public BlockBuffer blockToReceive(int block) {
    MemorySegment memory = OffHeap.allocate(blockBytes(block));
    BlockLayout.clear(
        memory.asSlice(0, BlockLayout.HEADER_BYTES),
        codec.id(),
        elementsIn(block),
        weightBytes(block),
        0);
    return new BlockBuffer(memory, -1);
  }

  /** Whether the parameter takes gradients. */
  public boolean trained() {
    return updates != null;
  }

  /** Rule for gradients, which there must be. */
  public UpdateRule rule() {
    return Objects.requireNonNull(updates);
  }

  /**
   * The bytes of this record. On disk and in the log: do not change.
   *
   * <pre>
   * u8 format 2, u64 id, u8 dtype, u8 codec, u64 elements, u32 block elements,
   * utf optimizer (empty: none, and the end), numbers,
   * utf schedule, numbers, f64 clip value, f64 clip norm, u8 state codec, u8 rounding
   *
   * numbers   u16 n, n × (utf name, f64 value) in the order of the names
   * format 1  ends after the optimizer's numbers, which are there (0 of them) even if it is empty
   * format 3  of a table: u8 3, u32 dim, utf initializer, numbers, u64 seed, then as format 2 from
   *           the id on
   * format 4  the same with f64 probability, u32 count, u32 window of its admission after the seed
   * format 5  with delay compensation: as format 2, then f64 lambda, u8 steps
   * format 6  of a fork's tensor: u8 6, u8 n, n × (u64 parameter, u64 version, u8 weights only), then
   *           a record of another format
   * format 7  with rounds: u8 7, u8 drops late, u8 by direction, then a record of format 2
   * </pre>
   *
   * Numbers are big-endian; utf is Java's modified UTF-8 after its u16 length.
   */
  public byte[] toBytes() {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    try (DataOutputStream out = new DataOutputStream(bytes)) {
      if (!parents.isEmpty()) {
        out.writeByte(FORKED);
        write(out, parents);
        out.write(with(List.of()).toBytes());
        return bytes.toByteArray();
      }
      if (rounds != null) {
        out.writeByte(ROUNDS);
        out.writeBoolean(rounds.dropsLate());
        out.writeBoolean(rounds.byDirection());
        out.write(withRounds(null).toBytes());
        return bytes.toByteArray();
      }
      DelayCompensation delay = updates == null ? null : updates.delay();
      switch (kind) {
        case ParameterKind.Tensor _ -> out.writeByte(delay == null ? FORMAT : DELAY);
        case TableSettings table -> write(out, table);
      }
      out.writeLong(id);
      out.writeByte(dtype.id());
      out.writeByte(codec.id());
      out.writeLong(elements);
      out.writeInt(blockElements);
      if (updates == null) {
        out.writeUTF("");
      } else {
        write(out, updates);
      }
      if (delay != null) {
        out.writeDouble(delay.lambda());
        out.writeByte(delay.steps());
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return bytes.toByteArray();
  }

  /** The parent at a version; null if the parameter is not based on it. */
  public @Nullable ForkParent parent(long version) {
    return parents.stream().filter(p -> p.version() == version).findFirst().orElse(null);
  }

  /** The same record without a parent. */
  public ParameterRecord without(ForkParent gone) {
    return with(parents.stream().filter(parent -> !parent.equals(gone)).toList());
  }

  /** The same record with an equal rule. */
  public ParameterRecord with(UpdateRule rule) {
    return new ParameterRecord(
        id, dtype, codec, elements, blockElements, rule, kind, parents, rounds);
  }

  /** The same record with other rounds, or none. */
  public ParameterRecord withRounds(@Nullable RoundRule others) {
    return new ParameterRecord(
        id, dtype, codec, elements, blockElements, updates, kind, parents, others);
  }

  private ParameterRecord with(List<ForkParent> others) {
    return new ParameterRecord(
        id,
        dtype,
        codec,
        elements,
        blockElements,
        updates,
        kind,
        ForkParents.of(id, others),
        rounds);
  }

  private static void write(DataOutputStream out, List<ForkParent> parents) throws IOException {
    out.writeByte(parents.size());
    for (ForkParent parent : parents) {
      out.writeLong(parent.parameter());
      out.writeLong(parent.version());
      out.writeBoolean(parent.weightsOnly());
    }
  }

  /** Writes the format of a table, and its settings. */
  private static void write(DataOutputStream out, TableSettings table) throws IOException {
    boolean admitting = !table.admission().equals(Admission.ALL);
    out.writeByte(admitting ? ADMITTING : TABLE);
    out.writeInt(table.dim());
    out.writeUTF(table.initializer().kind());
    write(out, table.initializer().hyper());
    out.writeLong(table.seed());
    if (admitting) {
      out.writeDouble(table.admission().probability());
      out.writeInt(table.admission().count());
      out.writeInt(table.admission().window());
    }
  }

  private static void write(DataOutputStream out, UpdateRule rule) throws IOException {
    out.writeUTF(rule.optimizer().kind());
    write(out, rule.optimizer().hyper());
    out.writeUTF(rule.schedule().kind());
    write(out, rule.schedule().hyper());
    out.writeDouble(rule.clipValue());
    out.writeDouble(rule.clipNorm());
    out.writeByte(rule.stateCodec().id());
    out.writeByte(rule.rounding().id());
  }

  private static void write(DataOutputStream out, Map<String, Double> numbers) throws IOException {
    out.writeShort(numbers.size());
    for (Map.Entry<String, Double> entry : new TreeMap<>(numbers).entrySet()) {
      out.writeUTF(entry.getKey());
      out.writeDouble(entry.getValue());
    }
  }

  /**
   * Decodes a record of this format or an earlier one.
   *
   * @throws IllegalArgumentException if the bytes are not a parameter record
   */
  public static ParameterRecord of(byte[] bytes) {
    try (DataInputStream in = new DataInputStream(new ByteArrayInputStream(bytes))) {
      int format = in.readByte();
      if (format == FORKED) {
        List<ForkParent> parents = readParents(in);
        return of(in.readAllBytes()).with(parents);
      }
      if (format == ROUNDS) {
        RoundRule rounds = new RoundRule(in.readBoolean(), in.readBoolean());
        return of(in.readAllBytes()).withRounds(rounds);
      }
      if (format < OPTIMIZER_ALONE || format > ROUNDS) {
        throw new IllegalArgumentException(
            "parameter record format: value=%d known=1..%d".formatted(format, ROUNDS));
      }
      boolean dense = format < TABLE || format == DELAY;
      ParameterKind kind =
          dense ? ParameterKind.Tensor.DENSE : readSettings(in, format == ADMITTING);
      long id = in.readLong();
      DType dtype = DType.ofId(in.readByte());
      Codec codec = Codec.ofId(in.readByte());
      long elements = in.readLong();
      int blockElements = in.readInt();
      String optimizer = in.readUTF();
      UpdateRule rule = optimizer.isEmpty() ? null : readRule(in, optimizer, format);
      return new ParameterRecord(id, dtype, codec, elements, blockElements, rule, kind);
    } catch (IOException e) {
      throw new IllegalArgumentException("a parameter record is cut short", e);
    }
  }

  private static List<ForkParent> readParents(DataInputStream in) throws IOException {
    List<ForkParent> parents = new ArrayList<>();
    for (int left = in.readUnsignedByte(); left > 0; left--) {
      parents.add(new ForkParent(in.readLong(), in.readLong(), in.readBoolean()));
    }
    return List.copyOf(parents);
  }

  private static TableSettings readSettings(DataInputStream in, boolean admitting)
      throws IOException {
    int dim = in.readInt();
    Initializer initializer = Initializer.of(in.readUTF(), readNumbers(in), dim);
    long seed = in.readLong();
    Admission admission =
        admitting ? new Admission(in.readDouble(), in.readInt(), in.readInt()) : Admission.ALL;
    return new TableSettings(dim, initializer, seed, admission);
  }

  private static UpdateRule readRule(DataInputStream in, String kind, int format)
      throws IOException {
    Optimizer optimizer = Optimizer.of(kind, readNumbers(in));
    if (format == OPTIMIZER_ALONE) {
      return UpdateRule.of(optimizer);
    }
    UpdateRule rule =
        new UpdateRule(
            optimizer,
            Schedule.of(in.readUTF(), readNumbers(in)),
            in.readDouble(),
            in.readDouble(),
            StateCodec.ofId(in.readByte()),
            Rounding.ofId(in.readByte()));
    return format == DELAY
        ? rule.with(new DelayCompensation(in.readDouble(), in.readByte()))
        : rule;
  }

  private static Map<String, Double> readNumbers(DataInputStream in) throws IOException {
    Map<String, Double> numbers = new TreeMap<>();
    int count = in.readUnsignedShort();
    for (int i = 0; i < count; i++) {
      numbers.put(in.readUTF(), in.readDouble());
    }
    return numbers;
  }

  /** Records by their parameters' ids. */
  public static Map<Long, ParameterRecord> byId(Collection<ParameterRecord> records) {
    return records.stream().collect(Collectors.toMap(ParameterRecord::id, record -> record));
  }
}
