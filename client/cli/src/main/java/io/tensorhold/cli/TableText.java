package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Table;
import io.tensorhold.proto.v1.AdmissionSpec;
import io.tensorhold.proto.v1.EvictionSpec;
import io.tensorhold.proto.v1.InitializerSpec;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/** Tables as commands show them, and what can't be done with them. */
final class TableText {
  private static final int SHOWN = 8;

  private TableText() {}

  static String line(Table table) {
    InitializerSpec initializer = table.table().getInitializer();
    int shards = table.table().getShards();
    return "%s: rows of %d %s, begun with %s%s%s"
        .formatted(
            table.name(),
            table.dim(),
            table.codec().label(),
            initializer.getKind(),
            initializer.getHyperCount() == 0 ? "" : " " + new TreeMap<>(initializer.getHyperMap()),
            shards == 0 ? "" : ", on " + Output.few(shards, "shard"));
  }

  static List<Map<String, Object>> documents(ModelHandle model) {
    return model.tables().stream().map(TableText::document).toList();
  }

  private static Map<String, Object> document(Table table) {
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("name", table.name());
    document.put("id", table.id());
    document.put("dim", table.dim());
    document.put("codec", table.codec().label());
    document.put("initializer", table.table().getInitializer().getKind());
    document.put("initializer_hyper", table.table().getInitializer().getHyperMap());
    document.put("initializer_seed", table.table().getInitializer().getSeed());
    document.put("shards", table.table().getShards());
    if (table.table().hasAdmission()) {
      AdmissionSpec admission = table.table().getAdmission();
      document.put("admit_probability", admission.getProbability());
      document.put("admit_count", admission.getCount());
      document.put("admit_window", admission.getWindow());
    }
    if (table.table().hasEviction()) {
      EvictionSpec eviction = table.table().getEviction();
      document.put("evict_after_seconds", eviction.getTtlSeconds());
      document.put("evict_below_norm", eviction.getMinNorm());
      document.put("max_rows", eviction.getMaxRows());
      document.put("keep_rows", eviction.getKeepRows());
      document.put("tell_evictions_seconds", eviction.getTombstoneSeconds());
      document.put("eviction_paused", table.model().model().getEvictionPaused());
    }
    return document;
  }

  /** The first values of a row, each after a space. */
  static String row(float[] row) {
    StringBuilder line = new StringBuilder();
    for (int e = 0; e < Math.min(SHOWN, row.length); e++) {
      line.append(' ').append(row[e]);
    }
    return line.append(row.length > SHOWN ? " …" : "").toString();
  }

  /** The names of a model's tables. */
  static String names(ModelHandle model) {
    return String.join(", ", model.tables().stream().map(Table::name).toList());
  }
}
