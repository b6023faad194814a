package io.tensorhold.server.catalog;

import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.UnknownFieldSet;
import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.log.CatalogModel;
import io.tensorhold.wire.VisibleText;
import java.util.BitSet;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/**
 * A model in the catalog, with its specification as encoded bytes, which take a fifth of the memory
 * of its objects. A summary holds what most requests need; {@link #decode} gives the rest.
 * Immutable.
 */
public final class StoredModel {
  /** Heap of the objects around the specification and the name, with their entries in maps. */
  private static final int OBJECT_BYTES = 512;

  /** Heap of a parameter in the shards after a push, on a server that holds all of them. */
  private static final int PARAMETER_BYTES = 128;

  private static final int PARENT_BYTES = 192;

  /** Heap of an optimizer or an initializer in the shards, which share equal ones. */
  private static final int RULE_BYTES = 1024;

  /** More than an encoded optimizer has with all its options, and those of its schedule. */
  private static final int MAX_OPTIMIZER_BYTES = 1024;

  /** Of a specification that any number of calls may decode at once: up to a MiB as objects. */
  private static final int SMALL_BYTES = 32 << 10;

  /** Held to decode a specification for a call, so that many calls take the heap of one. */
  private static final Object DESCRIBING = new Object();

  private final CatalogModel model;
  private final Summary summary;

  /**
   * Properties that need no decoding.
   *
   * @param depths for each of the parents, the most parents of a parameter that reads its version
   */
  private record Summary(
      String name,
      ParameterIds ids,
      int parameters,
      BitSet attachments,
      int aliases,
      int workers,
      int tables,
      int rules,
      long elements,
      long storedBytes,
      boolean checkpointed,
      boolean evicting,
      List<Parent> parents,
      List<Integer> depths) {
    Summary named(String other) {
      return new Summary(
          other,
          ids,
          parameters,
          attachments,
          aliases,
          workers,
          tables,
          rules,
          elements,
          storedBytes,
          checkpointed,
          evicting,
          parents,
          depths);
    }

    private static int rules(ModelSpec spec) {
      Set<ByteString> distinct = new TreeSet<>(ByteString.unsignedLexicographicalComparator());
      for (ParameterSpec parameter : spec.getParametersList()) {
        if (parameter.hasOptimizer()) {
          distinct.add(parameter.getOptimizer().toByteString());
        }
        if (parameter.hasTable()) {
          distinct.add(
              parameter.getTable().getInitializer().toBuilder().clearSeed().build().toByteString());
        }
      }
      return distinct.size();
    }

    static Summary of(ModelSpec spec) {
      long elements = 0;
      BitSet attachments = new BitSet();
      int place = 0;
      long bytes = 0;
      int tables = 0;
      boolean evicting = false;
      Map<Long, Parent> parents = new LinkedHashMap<>();
      Map<Long, Integer> depths = new LinkedHashMap<>();
      for (ParameterSpec parameter : spec.getParametersList()) {
        elements += parameter.getAttachment() ? 0 : ModelSizes.elements(parameter);
        attachments.set(place++, parameter.getAttachment());
        bytes += ModelSizes.bytes(parameter);
        tables += parameter.hasTable() ? 1 : 0;
        evicting |= parameter.hasTable() && parameter.getTable().hasEviction();
        for (Parent parent : parameter.getParentsList()) {
          parents.putIfAbsent(parent.getVersion(), parent);
          depths.merge(parent.getVersion(), parameter.getParentsCount(), Math::max);
        }
      }
      return new Summary(
          spec.getName(),
          ParameterIds.of(spec),
          spec.getParametersCount(),
          attachments,
          spec.getAliasesCount(),
          spec.getWorkers(),
          tables,
          rules(spec),
          elements,
          bytes,
          spec.getDurability() == Durability.CHECKPOINTED,
          evicting,
          List.copyOf(parents.values()),
          List.copyOf(depths.values()));
    }
  }

  private StoredModel(CatalogModel model, Summary summary) {
    this.model = model;
    this.summary = summary;
  }

  /** A new model from its fields and its specification. */
  static StoredModel of(CatalogModel.Builder model, ModelSpec spec) {
    return new StoredModel(model.setSpec(spec.toByteString()).build(), Summary.of(spec));
  }

  /** A model from a snapshot. */
  static StoredModel of(CatalogModel model) {
    return new StoredModel(model, Summary.of(spec(model.getSpec())));
  }

  private static ModelSpec spec(ByteString bytes) {
    try {
      return ModelSpec.parseFrom(bytes);
    } catch (InvalidProtocolBufferException e) {
      throw new IllegalStateException("a model's specification in the catalog is damaged", e);
    }
  }

  /** The specification with the present hyper-parameters. */
  private static ModelSpec present(CatalogModel model) {
    ModelSpec created = spec(model.getSpec());
    return model.getHyperCount() == 0
        ? created
        : ModelHyper.of(created, model.getHyperList()).applied();
  }

  private static boolean readOnly(CatalogModel model) {
    return model.getReplaced()
        || model.getFrozen()
        || (model.getFirstEdition() != 0 && model.getState() != ModelState.LOADING);
  }

  /** The whole model, as clients see it. */
  public static Model decode(CatalogModel model) {
    return withoutSpec(model).setSpec(present(model)).build();
  }

  private static Model.Builder withoutSpec(CatalogModel model) {
    Model.Builder whole =
        Model.newBuilder()
            .setId(model.getId())
            .setState(model.getState())
            .setCatalogIndex(model.getCatalogIndex())
            .setEvictionPaused(model.getEvictionPaused())
            .setReadOnly(readOnly(model))
            .setEditions(model.getEditions())
            .setFirstEdition(model.getFirstEdition())
            .setNonce(model.getNonce());
    return model.hasBase() ? whole.setBase(model.getBase()) : whole;
  }

  /** The whole model, as clients see it. */
  Model decode() {
    return decode(model);
  }

  /**
   * The whole model, only to be sent: its specification stays encoded, as an unknown field with the
   * number of {@code spec}. A client parses it to the same as {@link #decode()}.
   */
  Model encoded() {
    return encoded(model);
  }

  /** The same of a model as a reply of the catalog has it. */
  public static Model encoded(CatalogModel model) {
    ByteString spec = model.getSpec();
    if (model.getHyperCount() > 0) {
      synchronized (DESCRIBING) {
        spec = present(model).toByteString();
      }
    }
    UnknownFieldSet.Field field =
        UnknownFieldSet.Field.newBuilder().addLengthDelimited(spec).build();
    return withoutSpec(model)
        .setUnknownFields(
            UnknownFieldSet.newBuilder().addField(Model.SPEC_FIELD_NUMBER, field).build())
        .build();
  }

  /**
   * Derives something from the model as {@link #created}; of large models, one at a time. Other
   * packages have no other way to its specification, so that no burst of calls ends the heap.
   *
   * @param derive takes no lock, and keeps little of the model
   */
  public <T> T inspect(Function<Model, T> derive) {
    if (!isLarge()) {
      return derive.apply(created());
    }
    synchronized (DESCRIBING) {
      return derive.apply(created());
    }
  }

  /** Whether decoding it takes much time and heap, for its parameters or for anything else. */
  public boolean isLarge() {
    return model.getSpec().size() > SMALL_BYTES;
  }

  /** The whole model with the hyper-parameters that it was created with, which its shards know. */
  Model created() {
    return decode(model.toBuilder().clearHyper().build());
  }

  /** The changes to its hyper-parameters since it was created. */
  public List<HyperGroup> hyper() {
    return model.getHyperList();
  }

  ModelSpec spec() {
    return spec(model.getSpec());
  }

  StoredModel with(ModelState state) {
    return new StoredModel(model.toBuilder().setState(state).build(), summary);
  }

  StoredModel with(ModelState state, long catalogIndex) {
    return new StoredModel(
        model.toBuilder().setState(state).setCatalogIndex(catalogIndex).build(), summary);
  }

  /**
   * The model with changed hyper-parameters.
   *
   * @param maxBytes to which its specification may grow, as clients get it
   * @throws Refusal OPTIMIZER_INVALID if an optimizer can't have them; LIMIT
   */
  StoredModel with(List<HyperGroup> changes, long catalogIndex, long maxBytes) {
    ModelHyper present = ModelHyper.of(spec(), hyper());
    ModelHyper changed = present.with(changes);
    changed.requireLasting();
    long bytes = changed.appliedBytes();
    if (bytes > maxBytes && bytes > present.appliedBytes()) {
      throw Refusal.limit(
          "model-bytes",
          bytes,
          maxBytes,
          "bytes of a model's specification, in which each parameter that differs from the first has an optimizer of its own: value=%d limit=%d; change fewer, or give the values with each step");
    }
    return new StoredModel(
        model.toBuilder()
            .clearHyper()
            .addAllHyper(changed.groups())
            .setCatalogIndex(catalogIndex)
            .build(),
        summary);
  }

  /** Whether hyper-parameters could make its specification too large for a message. */
  public boolean canOutgrowMessage() {
    return model.getSpec().size() + (long) MAX_OPTIMIZER_BYTES * parameters() > Limits.MODEL_BYTES;
  }

  StoredModel withEvictionPaused(boolean paused) {
    return new StoredModel(model.toBuilder().setEvictionPaused(paused).build(), summary);
  }

  /** The edition, READY, with or without its name. */
  StoredModel replaced(boolean replaced, long editions, long catalogIndex) {
    return new StoredModel(
            model.toBuilder().setReplaced(replaced).setEditions(editions).clearFrozen().build(),
            summary)
        .with(ModelState.READY, catalogIndex);
  }

  /** The model while its next edition is being loaded, or after that was given up. */
  StoredModel frozen(boolean frozen, long catalogIndex) {
    return new StoredModel(
        model.toBuilder().setFrozen(frozen).setCatalogIndex(catalogIndex).build(), summary);
  }

  /** Decodes nothing: the name is the first field, and encoded messages can be concatenated. */
  StoredModel named(String name, long catalogIndex) {
    ByteString rest = model.getSpec().substring(nameField(name()).size());
    return new StoredModel(
        model.toBuilder()
            .setSpec(nameField(name).concat(rest))
            .setCatalogIndex(catalogIndex)
            .build(),
        summary.named(name));
  }

  private static ByteString nameField(String name) {
    return ModelSpec.newBuilder().setName(name).build().toByteString();
  }

  StoredModel with(ModelSpec spec, long catalogIndex) {
    return of(model.toBuilder().setCatalogIndex(catalogIndex), spec);
  }

  /** The model as in a snapshot. */
  CatalogModel stored() {
    return model;
  }

  /** Versions of its ancestors whose values an edition that is based on it may begin with. */
  public Set<Long> shortcuts(ModelSpec edition) {
    // Not only the last parent, which Forks.inherit takes: a flatten can make any the last.
    return IntStream.range(0, summary.parents.size())
        .filter(i -> summary.depths.get(i) >= Forks.editionDepth(edition))
        .mapToObj(i -> summary.parents.get(i).getVersion())
        .collect(Collectors.toSet());
  }

  /** Unique in the cluster, and never reused. */
  public long id() {
    return model.getId();
  }

  /** Its name; another model may have the name of a deleted one. */
  public String name() {
    return summary.name;
  }

  /** Id of the first of the {@link Editions} that share its name, which may be gone. */
  long firstEdition() {
    return model.getFirstEdition() == 0 ? id() : model.getFirstEdition();
  }

  /** Whether it takes no pushes and no workers. */
  boolean readOnly() {
    return readOnly(model);
  }

  /** Whether another edition has its name now. */
  boolean replaced() {
    return model.getReplaced();
  }

  /** What a push or a worker gets from a model that is {@link #readOnly}. */
  public static Refusal readOnlyRefusal(String name) {
    return new Refusal(
            Reason.REQUEST_INVALID,
            "the model %s changes by commits alone, since it gets or got other tensors or files, as by an upload: upload or load the new values, or push to a fork of it"
                .formatted(VisibleText.quote(name)))
        .with("model", name);
  }

  /** Whether it is an edition that is being loaded, and is to get the name. */
  public boolean next() {
    return model.getFirstEdition() != 0 && state() == ModelState.LOADING;
  }

  /** LOADING, READY or DELETING. */
  public ModelState state() {
    return model.getState();
  }

  /** Catalog index of its last change. */
  public long catalogIndex() {
    return model.getCatalogIndex();
  }

  /** Whether eviction of its rows is paused. */
  public boolean evictionPaused() {
    return model.getEvictionPaused();
  }

  /** Number of its parameters. */
  public int parameters() {
    return summary.parameters;
  }

  /** Number of its workers; 0 for any. */
  public int workers() {
    return summary.workers;
  }

  /** Whether it has tables. */
  public boolean tables() {
    return summary.tables > 0;
  }

  /** Number of its tables. */
  public int tableCount() {
    return summary.tables;
  }

  /** Estimated heap of the optimizers and initializers that its parameters have of their own. */
  public long ruleBytes() {
    return (long) RULE_BYTES * summary.rules;
  }

  /** Whether it has tables with an eviction policy. */
  public boolean evicting() {
    return summary.evicting;
  }

  /** Whether its durability is CHECKPOINTED. */
  public boolean checkpointed() {
    return summary.checkpointed;
  }

  /** Ids of its parameters. */
  public ParameterIds ids() {
    return summary.ids;
  }

  /** The identity that created it; empty if there was no access control. */
  public String owner() {
    return model.getOwner();
  }

  /** Whether one of its parameters is a file, such as config.json, and has this id. */
  public boolean isAttachment(long parameter) {
    return parameter >= summary.ids.first()
        && parameter <= summary.ids.last()
        && summary.attachments.get((int) (parameter - summary.ids.first()));
  }

  /** Bytes of its tensors by its specification. */
  long storedBytes() {
    return summary.storedBytes;
  }

  /** That of the request which created it; 0: none. */
  public long nonce() {
    return model.getNonce();
  }

  /** Whether it was made of a version, which may be gone. */
  public boolean isFork() {
    return model.hasBase();
  }

  Base base() {
    return model.getBase();
  }

  /** One parent for each version that the model depends on. */
  public Collection<Parent> parents() {
    return summary.parents;
  }

  /** Estimated bytes of the heap. */
  long heldBytes() {
    return OBJECT_BYTES
        + 2L * summary.name.length()
        + model.getSerializedSize()
        + ModelHyper.heapBytes(hyper())
        + ruleBytes()
        + (long) PARAMETER_BYTES * summary.parameters
        + (long) PARENT_BYTES * summary.parents.size();
  }

  ListModelsResponse.Entry entry() {
    ListModelsResponse.Entry.Builder entry =
        ListModelsResponse.Entry.newBuilder()
            .setName(summary.name)
            .setId(id())
            .setState(state())
            .setParameters(summary.parameters - summary.attachments.cardinality())
            .setElements(summary.elements)
            .setAliases(summary.aliases)
            .setBytes(summary.storedBytes);
    if (model.hasBase()) {
      entry.setBase(model.getBase());
    }
    return entry.build();
  }
}
