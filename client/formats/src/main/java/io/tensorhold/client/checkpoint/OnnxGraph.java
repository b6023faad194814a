package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import java.io.IOException;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** What an ONNX file has beside its program: weights and metadata. */
record OnnxGraph(List<OnnxInitializer> initializers, Map<String, String> metadata) {
  private static final int MODEL_GRAPH = 7;
  private static final int MODEL_PRODUCER = 2;
  private static final int MODEL_METADATA = 14;
  private static final int MODEL_FUNCTION = 25;
  private static final int WINDOW_BYTES = 1 << 16;

  private static final int MAX_ENTRIES = 64;

  static OnnxGraph parse(OpenFile file, ReferencedFiles beside) throws IOException {
    HeapBudget heap = HeapBudget.ofHeap(file.path());
    ProtoReader reader = new ProtoReader(file, WINDOW_BYTES, heap);
    ProtoReader.Field graph = null;
    boolean functions = false;
    Map<String, String> metadata = new HashMap<>();
    for (long at = 0; at < file.size(); ) {
      ProtoReader.Field f = reader.field(at, file.size(), "model");
      switch (f.number()) {
        case MODEL_GRAPH -> {
          reader.require(f, ProtoReader.LENGTH_DELIMITED, "graph");
          if (graph != null) {
            throw reader.bad("model", at, "a second graph");
          }
          graph = f;
        }
        case MODEL_METADATA -> {
          reader.require(f, ProtoReader.LENGTH_DELIMITED, "metadata_props");
          readEntry(reader, f, "metadata_props", metadata);
        }
        case MODEL_PRODUCER -> {
          reader.require(f, ProtoReader.LENGTH_DELIMITED, "producer_name");
          metadata.put("producer_name", reader.string(f, "producer_name"));
        }
        case MODEL_FUNCTION -> functions = true;
        default -> {}
      }
      at = f.end();
    }
    if (graph == null) {
      throw CheckpointException.damaged(
          file.path(), "no graph in " + file.size() + " bytes; is this an ONNX model?");
    }
    OnnxWeights weights = new OnnxWeights(file, reader, heap, beside);
    weights.addGraph(graph);
    for (long at = 0; at < file.size() && functions; ) {
      ProtoReader.Field f = reader.field(at, file.size(), "model");
      if (f.number() == MODEL_FUNCTION) {
        reader.require(f, ProtoReader.LENGTH_DELIMITED, "function");
        weights.addFunction(f);
      }
      at = f.end();
    }
    return new OnnxGraph(weights.found(), Collections.unmodifiableMap(metadata));
  }

  /** Reads a {@code StringStringEntryProto} into a map; a key twice is refused. */
  static void readEntry(
      ProtoReader reader, ProtoReader.Field entry, String what, Map<String, String> into)
      throws IOException {
    String key = "";
    String value = "";
    for (long at = entry.valueStart(); at < entry.end(); ) {
      ProtoReader.Field f = reader.field(at, entry.end(), what);
      if (f.number() == 1 || f.number() == 2) {
        reader.require(f, ProtoReader.LENGTH_DELIMITED, what);
        String text = reader.string(f, what);
        key = f.number() == 1 ? text : key;
        value = f.number() == 2 ? text : value;
      }
      at = f.end();
    }
    if (into.putIfAbsent(key, value) != null) {
      throw reader.bad(what, entry.start(), "the key " + quote(key) + " is there twice");
    }
    if (into.size() > MAX_ENTRIES) {
      throw reader.bad(what, entry.start(), "more than " + MAX_ENTRIES + " entries");
    }
  }
}
