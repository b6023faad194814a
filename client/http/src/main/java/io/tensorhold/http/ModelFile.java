package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.GgufLayout;
import io.tensorhold.client.checkpoint.SafetensorsFiles;
import io.tensorhold.client.checkpoint.SafetensorsLayout;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.wire.FileNames;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.LongConsumer;
import java.util.regex.Pattern;

/**
 * A file that is made of a model's tensors when it is read: some bytes of its own, and tensors one
 * behind the other. What neither has is zero.
 *
 * @param own all end before the first tensor's weights; they take the place of what else is there
 * @param bytes its size
 */
record ModelFile(String name, List<Own> own, List<Part> parts, long bytes) {
  /** Largest file of weights but for a tensor that is larger; what transformers writes too. */
  private static final long SHARD_BYTES = 5_000_000_000L;

  static final String GGUF_ENTRIES = "entries.gguf";
  private static final String GGUF = "model.gguf";

  /** Leads to what Git and the Hub's client keep in a folder, also on Windows and macOS. */
  private static final Pattern OF_TOOLS =
      Pattern.compile("(?i)(^|/)(\\.git|git~1|\\.cache[. ]*/huggingface)[. ]*([/:]|$)");

  /** Of a piece that is read at once: each block that arrives is compared with all its views. */
  private static final int PIECE_PARTS = 512;

  /** Invisible characters, of which HFS+ ignores some in names. */
  private static final Pattern IGNORED = Pattern.compile("\\p{Cf}");

  /** Bytes that are no tensor's. */
  record Own(long begin, ByteBuffer bytes) {
    long end() {
      return begin + bytes.limit();
    }
  }

  /**
   * A tensor in the file.
   *
   * @param name of the tensor, or an alias of it
   * @param codec what its bytes are encoded in
   * @param begin where they begin in the file
   */
  record Part(String name, Parameter tensor, Codec codec, long begin) {
    long bytes() {
      return tensor.bytes(codec);
    }

    long end() {
      return begin + bytes();
    }

    /** Bytes of the stored tensor before this one's: 0 but for views. */
    private long skipped() {
      return codec.bytes(tensor.dtype(), tensor.firstElement());
    }

    private long blockBytes() {
      return codec.bytes(tensor.dtype(), tensor.blockElements());
    }

    /** Where a block of the stored tensor begins in the file; of a view, maybe before this. */
    long beginOf(int block) {
      return begin - skipped() + block * blockBytes();
    }

    /** The blocks with some of the bytes from one place in the file to another. */
    BlockRange blocks(long from, long to) {
      long first = (Math.max(from, begin) - beginOf(0)) / blockBytes();
      long last = (Math.min(to, end()) - 1 - beginOf(0)) / blockBytes();
      return TensorholdClient.range(tensor, (int) first, (int) (last - first + 1));
    }
  }

  /**
   * All files of a model: its weights, and those that it was loaded with.
   *
   * @param ggufEntries content of {@link #GGUF_ENTRIES}, if the model has it
   * @param heap is told the bytes of each header, and throws if they are too many
   */
  static Map<String, ModelFile> of(ModelHandle model, ByteBuffer ggufEntries, LongConsumer heap)
      throws IOException {
    Map<String, ModelFile> files = new TreeMap<>();
    Map<String, Parameter> tensors = new LinkedHashMap<>();
    model.tensors().forEach(tensor -> tensors.put(tensor.name(), tensor));
    tensors.putAll(model.aliases()); // whole: a reader need not know what they are
    for (Map.Entry<String, Parameter> file : model.attachments().entrySet()) {
      Part content = new Part(file.getKey(), file.getValue(), Codec.RAW, 0);
      if (file.getKey().equals(GGUF_ENTRIES)) {
        ModelFile gguf = gguf(model, ggufEntries, content, tensors);
        gguf.own.forEach(own -> heap.accept(own.bytes.limit())); // with up to 1 MiB of padding
        files.put(GGUF, gguf);
      } else if (isSafePath(file.getKey())) { // earlier releases took any name
        files.put(
            file.getKey(),
            new ModelFile(file.getKey(), List.of(), List.of(content), content.bytes()));
      }
    }
    List<UploadedFile> uploaded = model.uploadedWeights();
    uploaded.stream()
        .filter(file -> isSafePath(file.getName()))
        .forEach(file -> files.put(file.getName(), uploaded(model, file)));
    if (uploaded.isEmpty()
        && !tensors.isEmpty()
        && !model.attachments().containsKey(GGUF_ENTRIES)) {
      addSafetensors(model, tensors, files, heap);
    }
    return files;
  }

  /**
   * Whether clients can safely write a file of this path. The Hub has none in .git, so its clients
   * don't check: a download into a clone would replace the configuration, which can run commands.
   */
  static boolean isSafePath(String path) {
    return FileNames.isInside(path)
        && !OF_TOOLS.matcher(IGNORED.matcher(path).replaceAll("")).find();
  }

  private static ModelFile uploaded(ModelHandle model, UploadedFile file) {
    List<Part> parts = new ArrayList<>();
    long end = file.getHead().size();
    for (String name : file.getTensorsList()) {
      Parameter tensor = model.parameter(name);
      parts.add(new Part(name, tensor, Codec.nativeOf(tensor.dtype()), end));
      end = parts.getLast().end();
    }
    Own head = new Own(0, ByteBuffer.wrap(file.getHead().toByteArray()));
    return new ModelFile(file.getName(), List.of(head), parts, end);
  }

  private static void addSafetensors(
      ModelHandle model,
      Map<String, Parameter> tensors,
      Map<String, ModelFile> files,
      LongConsumer heap)
      throws IOException {
    List<TensorSpec> specs = new ArrayList<>();
    tensors.forEach((name, t) -> specs.add(new TensorSpec(name, t.dtype(), t.shape())));
    FolderLayout layout =
        FolderLayout.of(model.model().getSpec().getMetadataMap(), model.attachments().keySet());
    Map<String, String> metadata = new TreeMap<>(layout.metadata());
    metadata.putIfAbsent("format", "pt"); // transformers refuses files without it
    Path place = Path.of(model.name());
    SafetensorsFiles divided = SafetensorsFiles.divide(place, specs, SHARD_BYTES, layout.weights());
    for (Map.Entry<String, List<TensorSpec>> file : divided.tensorsOf().entrySet()) {
      SafetensorsLayout tensorsAt = SafetensorsLayout.of(place, file.getValue(), metadata);
      List<Part> parts = new ArrayList<>();
      long end = tensorsAt.header().limit();
      heap.accept(end); // each file repeats the metadata
      for (SafetensorsLayout.Extent extent : tensorsAt.extents()) {
        Parameter tensor = tensors.get(extent.spec().name());
        parts.add(
            new Part(extent.spec().name(), tensor, Codec.nativeOf(tensor.dtype()), extent.begin()));
        end = extent.begin() + extent.bytes();
      }
      List<Own> header = List.of(new Own(0, tensorsAt.header()));
      files.put(file.getKey(), new ModelFile(file.getKey(), header, parts, end));
    }
    if (!divided.one()) {
      Own index = new Own(0, ByteBuffer.wrap(divided.index(Map.of())));
      heap.accept(index.end());
      files.put(
          divided.indexName(),
          new ModelFile(divided.indexName(), List.of(index), List.of(), index.end()));
    }
  }

  /** A model that came as GGUF, and so has what its engines need: its blocks are as stored. */
  private static ModelFile gguf(
      ModelHandle model, ByteBuffer content, Part entries, Map<String, Parameter> tensors)
      throws IOException {
    Map<String, Integer> places = new HashMap<>();
    tensors.keySet().forEach(name -> places.put(name, places.size()));
    Map<TensorSpec, Codec> stored = // see Hash.ORDER
        new TreeMap<>(Comparator.comparingInt(spec -> places.getOrDefault(spec.name(), -1)));
    tensors.forEach(
        (name, tensor) ->
            stored.put(
                new TensorSpec(name, tensor.dtype(), tensor.shape()),
                tensor.isView() ? Codec.nativeOf(tensor.dtype()) : tensor.codec()));
    GgufLayout layout = GgufLayout.of(Path.of(model.name()), content, stored);
    List<Part> parts = new ArrayList<>(List.of(entries));
    for (GgufLayout.Extent extent : layout.extents()) {
      String name = extent.spec().name();
      parts.add(new Part(name, tensors.get(name), extent.codec(), extent.begin()));
    }
    List<Own> own = List.of(new Own(0, layout.start()), new Own(entries.bytes(), layout.infos()));
    return new ModelFile(GGUF, own, parts, layout.bytes());
  }

  /** Where the last of its own bytes ends. */
  long ownEnd() {
    return own.isEmpty() ? 0 : own.getLast().end();
  }

  /**
   * How much to read at once: up to a number of bytes, but to the end of a block if it can be, so
   * that no block is pulled twice.
   */
  int piece(long offset, long most) {
    long end = Math.min(bytes, offset + most);
    int beyond = firstFrom(offset) + PIECE_PARTS;
    if (beyond < parts.size()) {
      end = Math.min(end, parts.get(beyond).begin());
    }
    for (Part part : between(end - 1, end)) {
      if (end < part.end()) {
        long inBlock = (end - part.beginOf(0)) % part.blockBytes();
        if (end - inBlock > offset) {
          return (int) (end - inBlock - offset);
        }
      }
    }
    return (int) (end - offset);
  }

  /** About the bytes that are pulled to read all of it: the smallest view takes a whole block. */
  long pulledBytes() {
    long pulled = bytes;
    Set<BlockRange> ofPiece = new HashSet<>();
    for (int i = 0; i < parts.size(); i++) {
      if (i % PIECE_PARTS == 0) {
        ofPiece.clear();
      }
      Part part = parts.get(i);
      if (part.tensor.isView() && part.bytes() > 0) {
        BlockRange blocks = part.blocks(part.begin, part.end());
        long stored = part.tensor.tensor().bytes(part.codec);
        long covered = Math.min(stored, blocks.getCount() * part.blockBytes());
        pulled += ofPiece.add(blocks) ? covered - part.bytes() : 0;
      }
    }
    return pulled;
  }

  /** The position of the first part that ends after a place in the file. */
  private int firstFrom(long from) {
    int low = 0;
    int high = parts.size();
    while (low < high) {
      int middle = (low + high) >>> 1;
      if (parts.get(middle).end() <= from) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low;
  }

  /** The parts with bytes from one place in the file to another. */
  List<Part> between(long from, long to) {
    int low = firstFrom(from);
    int last = low;
    while (last < parts.size() && parts.get(last).begin < to) {
      last++;
    }
    return parts.subList(low, last).stream().filter(part -> part.bytes() > 0).toList();
  }
}
