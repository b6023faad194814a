package io.tensorhold.client;

import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.FileNames;
import io.tensorhold.wire.WireLimits;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.SortedSet;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;
import org.slf4j.LoggerFactory;

/**
 * A model's description, as the catalog had it when the handle was made.
 *
 * <p>For models that correct for stale gradients or have a quorum, it also records the step of the
 * values that were last pulled through it: gradients count as computed at those. So each worker
 * needs a handle of its own.
 */
public final class ModelHandle {
  private final Model model;
  private final Map<String, Parameter> parameters = new LinkedHashMap<>();
  private final Map<Long, Parameter> byId = new LinkedHashMap<>();
  private final Map<String, Parameter> aliases = new LinkedHashMap<>();
  private final Map<String, Parameter> attachments = new LinkedHashMap<>();

  /** Steps at which blocks were last pulled; null if the model does not correct for staleness. */
  private final @Nullable Map<BlockKey, Long> pulledSteps;

  private final AtomicBoolean warnedOfAge = new AtomicBoolean();

  /** A block of one of the model's parameters. */
  record BlockKey(long parameter, int block) implements Comparable<BlockKey> {
    @Override
    public int compareTo(BlockKey other) {
      int byParameter = Long.compareUnsigned(parameter, other.parameter);
      return byParameter != 0 ? byParameter : Integer.compare(block, other.block);
    }
  }

  ModelHandle(Model model) {
    this.model = model;
    this.pulledSteps =
        model.getSpec().getStalenessAwareRate()
                || model.getSpec().hasDelayCompensation()
                || model.getSpec().hasQuorum()
            ? new ConcurrentHashMap<>()
            : null;
    for (ParameterSpec spec : model.getSpec().getParametersList()) {
      Parameter parameter = new Parameter(this, spec);
      (spec.getAttachment() ? attachments : parameters).put(spec.getName(), parameter);
      byId.put(spec.getId(), parameter);
    }
    for (AliasSpec alias : model.getSpec().getAliasesList()) {
      Parameter tensor = parameters.get(alias.getOf());
      if (tensor != null) {
        Parameter view = new Parameter(tensor, alias);
        // An alias of the same shape is the same object, so that a map has it once.
        aliases.put(alias.getName(), view.shape().equals(tensor.shape()) ? tensor : view);
      }
    }
  }

  /** Creates a model, once, however often the request is retried. */
  static ModelHandle create(ClusterConnection cluster, CreateModelRequest.Builder request) {
    request.setNonce(Nonces.next());
    if (!request.getLoading()) {
      CreateModelRequest once = request.build();
      return new ModelHandle(cluster.catalog(stub -> stub.createModel(once)));
    }
    CreateModelRequest once = request.setLoader(cluster.loads().loader()).build();
    ModelHandle loading = new ModelHandle(cluster.catalog(stub -> stub.createModel(once)));
    cluster.loads().keep(loading.id());
    return loading;
  }

  /**
   * Creates a model that is still to be loaded, in place of any of that name whose loading was
   * interrupted. It is a model of its own: what a former loader still sends does not reach it.
   */
  static ModelHandle recreate(ClusterConnection cluster, CreateModelRequest.Builder request) {
    request.getSpecBuilder().setLoadId(Nonces.next());
    return create(cluster, request.setLoading(true).setResume(true));
  }

  /** The model of a name. */
  static ModelHandle describe(ClusterConnection cluster, String name, boolean loading) {
    DescribeModelRequest request =
        DescribeModelRequest.newBuilder().setName(name).setLoading(loading).build();
    return new ModelHandle(cluster.readCatalog(stub -> stub.describeModel(request)));
  }

  /**
   * The edition of this model that has an id; if there is none, the model that has the name now.
   */
  ModelHandle edition(ClusterConnection cluster, long id) {
    DescribeModelRequest request =
        DescribeModelRequest.newBuilder().setName(name()).setEdition(id).build();
    return new ModelHandle(cluster.readCatalog(stub -> stub.describeModel(request)));
  }

  /** The models whose names begin with a prefix, in order. */
  static List<ListModelsResponse.Entry> list(
      ClusterConnection cluster, String prefix, boolean loading) {
    ListModelsRequest.Builder request =
        ListModelsRequest.newBuilder().setPrefix(prefix).setLoading(loading);
    List<ListModelsResponse.Entry> models = new ArrayList<>();
    ListModelsResponse page;
    do {
      page = cluster.readCatalog(stub -> stub.listModels(request.build()));
      models.addAll(page.getModelsList());
      request.setAfter(models.isEmpty() ? "" : models.getLast().getName());
    } while (page.getMore());
    return models;
  }

  /** Deletes a model, once: not one that others have created under its name since. */
  static void delete(ClusterConnection cluster, DeleteModelRequest.Builder request) {
    DeleteModelRequest once = request.setNonce(Nonces.next()).build();
    cluster.catalog(stub -> stub.deleteModel(once));
  }

  /** Gives a model another name, and the one that has it so far a third one, unless empty. */
  static ModelHandle rename(ClusterConnection cluster, long id, String name, String aside) {
    RenameModelRequest request =
        RenameModelRequest.newBuilder().setModelId(id).setName(name).setAside(aside).build();
    return new ModelHandle(cluster.catalog(stub -> stub.renameModel(request)));
  }

  /** Refuses a version whose parameters are those of another edition. */
  void requireEditionOf(Version version) {
    if (version.getModelId() != id()) {
      throw new TensorholdException(
          "MODEL_UNKNOWN",
          "version \"%s\" is of another model than \"%s\", or of another upload of it: go on with ModelVersions.model(version)"
              .formatted(version.getName(), name()));
    }
  }

  /** As the catalog describes it. */
  public Model model() {
    return model;
  }

  /** Records the step of a block whose present values were pulled. */
  void pulled(BlockHeader block) {
    if (pulledSteps != null) {
      pulledSteps.put(new BlockKey(block.getParameterId(), block.getBlock()), block.getStep());
    }
  }

  /**
   * Sets the step that the gradient of a block was computed at. If it was never pulled that is 0,
   * which is seldom meant after the first step; for rounds it is left out, and the gradient is on
   * time.
   */
  void setComputedAt(BlockHeader.Builder block, long ofStep) {
    if (pulledSteps != null) {
      BlockKey key = new BlockKey(block.getParameterId(), block.getBlock());
      Long step = pulledSteps.get(key);
      if (step != null) {
        block.setStep(step);
      } else if (!hasRounds()) {
        block.setStep(0);
        if (ofStep > 1 && !warnedOfAge.getAndSet(true)) {
          LoggerFactory.getLogger(ModelHandle.class)
              .warn(
                  "a tensor of model \"{}\" was not pulled through worker.model(): until it is, its"
                      + " gradients count as those of the initial weights, staler with each step",
                  name());
        }
      }
    }
  }

  /** Whether it has recorded a pull of every block of a tensor. */
  boolean hasPulled(Parameter tensor) {
    Map<BlockKey, Long> steps = pulledSteps;
    return steps != null
        && IntStream.range(0, tensor.blocks())
            .allMatch(block -> steps.containsKey(new BlockKey(tensor.id(), block)));
  }

  /** Whether its consistency is QUORUM. */
  boolean hasRounds() {
    return model.getSpec().hasQuorum();
  }

  /** Its name. */
  public String name() {
    return model.getSpec().getName();
  }

  /** Its number, unique in the cluster. */
  public long id() {
    return model.getId();
  }

  /** Whether it is still being loaded, and so hidden from others. */
  public boolean loading() {
    return model.getState() == ModelState.LOADING;
  }

  /** Whether pushes stay in the memory of its leaders until the next checkpoint. */
  boolean checkpointed() {
    return model.getSpec().getDurability() == Durability.CHECKPOINTED;
  }

  /** Whether the acknowledgement of a step waits for other ranks. */
  boolean synchronous() {
    Consistency consistency = model.getSpec().getConsistency();
    return consistency == Consistency.BSP || consistency == Consistency.SSP || hasRounds();
  }

  /** The shards of a cluster that have a block of it, or may have a row. */
  SortedSet<Integer> shards(int shardCount) {
    SortedSet<Integer> shards = new TreeSet<>();
    for (Parameter parameter : byId.values()) {
      for (int shard = 0; parameter.isTable() && shard < shardCount; shard++) {
        shards.add(shard);
      }
      for (int block = 0; block < parameter.blocks() && shards.size() < shardCount; block++) {
        shards.add(parameter.shard(block, shardCount));
      }
    }
    return shards;
  }

  /** Its parameters, in the order they were created; neither aliases nor attachments. */
  public Collection<Parameter> parameters() {
    return List.copyOf(parameters.values());
  }

  /**
   * Its aliases, in the order they were created: the tensor itself under its other name, or a view.
   */
  public Map<String, Parameter> aliases() {
    return Collections.unmodifiableMap(aliases);
  }

  /** Files that were loaded with it, in the order they were created: U8 of one dimension. */
  public Map<String, Parameter> attachments() {
    return Collections.unmodifiableMap(attachments);
  }

  /**
   * The files that its tensors were uploaded in. Empty if they were not, or the model has other
   * tensors than these files. Aliases need not be among their tensors. Also empty if a file has a
   * name that no upload can have: the catalog stores whatever the model's creator lists.
   */
  public List<UploadedFile> uploadedWeights() {
    List<UploadedFile> files =
        model.getSpec().getFilesList().stream().filter(file -> !file.getHead().isEmpty()).toList();
    if (!files.stream().allMatch(ModelHandle::hasValidName)) {
      return List.of();
    }
    Set<String> names = new HashSet<>(parameters.keySet());
    names.addAll(aliases.keySet());
    boolean same =
        files.stream().flatMap(file -> file.getTensorsList().stream()).allMatch(names::remove);
    return same && aliases.keySet().containsAll(names) ? files : List.of();
  }

  private static boolean hasValidName(UploadedFile file) {
    return file.getNameBytes().size() <= WireLimits.NAME_BYTES
        && FileNames.isInside(file.getName());
  }

  /**
   * The parameter of a name or alias.
   *
   * @throws TensorholdException PARAMETER_UNKNOWN, which suggests similar names
   */
  public Parameter parameter(String name) {
    Parameter parameter = parameters.getOrDefault(name, aliases.get(name));
    if (parameter == null) {
      List<String> near =
          parameters.keySet().stream()
              .filter(known -> known.contains(name) || name.contains(known) || tail(known, name))
              .limit(5)
              .toList();
      throw new TensorholdException(
          "PARAMETER_UNKNOWN",
          "model \"%s\" has no parameter \"%s\"%s"
              .formatted(
                  name(), name, near.isEmpty() ? "" : "; near it are " + String.join(", ", near)));
    }
    return parameter;
  }

  private static boolean tail(String known, String name) {
    String last = name.substring(name.lastIndexOf('.') + 1);
    return !last.isEmpty() && known.endsWith("." + last);
  }

  /** Its dense tensors, in the order they were created. */
  public List<Parameter> tensors() {
    return parameters.values().stream().filter(parameter -> !parameter.isTable()).toList();
  }

  /** Its tables, in the order they were created. */
  public List<Table> tables() {
    return model.getSpec().getParametersList().stream()
        .filter(ParameterSpec::hasTable)
        .map(spec -> new Table(this, spec))
        .toList();
  }

  /**
   * The table of a name.
   *
   * @throws TensorholdException PARAMETER_UNKNOWN, which names the tables
   */
  public Table table(String name) {
    List<Table> tables = tables();
    return tables.stream()
        .filter(table -> table.name().equals(name))
        .findFirst()
        .orElseThrow(
            () ->
                new TensorholdException(
                    "PARAMETER_UNKNOWN",
                    "model \"%s\" has no table \"%s\"; its tables: %s"
                        .formatted(name(), name, tables.stream().map(Table::name).toList())));
  }

  /** The parameter of an id, as block headers carry it. */
  public Parameter parameter(long id) {
    Parameter parameter = byId.get(id);
    if (parameter == null) {
      throw new TensorholdException(
          "PARAMETER_UNKNOWN",
          "model \"%s\" has no parameter with the id %d".formatted(name(), id));
    }
    return parameter;
  }
}
