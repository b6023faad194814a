package io.tensorhold.cli;

import io.tensorhold.client.AccessControl;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.Server;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Who may do what. */
@Command(
    name = "access",
    mixinStandardHelpOptions = true,
    description = {
      "Say who may do what. Without `access init`, whoever reaches a server may do everything.",
      "",
      "Permissions: read, push (and read), manage (create, load, seal, delete, and push) models by"
          + " name or prefix, as in bert or 'team-a/*'; backup (read, and make checkpoints); operate"
          + " (servers and access)."
    },
    footer = {
      "",
      "Examples:",
      "  tensorhold access init",
      "  tensorhold access token create trainer --push 'bert*'",
      "  tensorhold access token create nightly --backup '*'",
      "  tensorhold access grant trainer read gpt2",
      "  tensorhold access limit trainer --models 20 --stored-bytes 2TiB",
      "  tensorhold access revoke trainer"
    },
    subcommands = {
      AccessCommand.Init.class,
      AccessCommand.Token.class,
      AccessCommand.GrantTo.class,
      AccessCommand.Withdraw.class,
      AccessLimitCommand.class,
      AccessCommand.Revoke.class,
      AccessListCommand.class,
      AccessListCommand.WhoAmI.class,
      AccessCommand.On.class,
      AccessCommand.Off.class
    })
final class AccessCommand implements Callable<Integer> {
  @Override
  public Integer call() {
    CommandLine.usage(this, System.out);
    return 0;
  }

  static int change(Globals globals, String done, Consumer<AccessControl> change) {
    List<Server> unconfirmed = new ArrayList<>();
    try (TensorholdClient client = globals.connect()) {
      change.accept(client.access().onUnconfirmed(unconfirmed::add));
    }
    return done(globals, done, unconfirmed);
  }

  private static int done(Globals globals, String done, List<Server> unconfirmed) {
    print(globals, Map.of("done", done), () -> Output.line("%s", done), unconfirmed);
    return 0;
  }

  /** Prints the result of a change, and names the servers on which it may not be in force. */
  private static void print(
      Globals globals, Map<String, String> result, Runnable text, List<Server> unconfirmed) {
    Map<String, Object> document = new LinkedHashMap<>(result);
    document.put("unconfirmed", unconfirmed.stream().map(Server::getId).toList());
    globals.output().print(document, text);
    for (Server server : unconfirmed) {
      Output.error(
          ("server %s at %s has not confirmed the change, and may go by the former rules until it"
                  + " reaches the catalog's leader: see `tensorhold status`")
              .formatted(server.getId(), server.getAddress()));
    }
  }

  /** A new token is all of the standard output, so that scripts can store it. */
  private static void show(
      Globals globals, String identity, String hint, Function<AccessControl, String> create) {
    List<Server> unconfirmed = new ArrayList<>();
    try (TensorholdClient client = globals.connect()) {
      String token = create.apply(client.access().onUnconfirmed(unconfirmed::add));
      print(
          globals,
          Map.of("identity", identity, "token", token),
          () -> {
            System.out.println(token);
            System.err.println(hint);
          },
          unconfirmed);
    }
  }

  /** Refuses a token as a name, which would stand in the audit log and in the metrics. */
  static void requireIdentity(String name) {
    if (Main.TOKEN.matcher(name).find()) {
      throw new CliFailure(
          "NAME is a token: give its identity, which `access whoami` shows with it");
    }
  }

  private static Grant grant(Permission permission, String models) {
    return Grant.newBuilder().setPermission(permission).setModels(models).build();
  }

  private static List<Grant> grants(Permission permission, List<String> models) {
    if (models.isEmpty() != (permission == Permission.OPERATE)) {
      throw new CliFailure(
          permission == Permission.OPERATE
              ? "operate is for the whole cluster: leave the models out"
              : "which models? Name them, or a prefix with * behind it, or '*' for all");
    }
    return models.isEmpty()
        ? List.of(grant(permission, ""))
        : models.stream().map(one -> grant(permission, one)).toList();
  }

  private static Permission permission(String name) {
    return switch (name) {
      case "read" -> Permission.READ;
      case "push" -> Permission.PUSH;
      case "manage" -> Permission.MANAGE;
      case "operate" -> Permission.OPERATE;
      case "backup" -> Permission.BACKUP;
      default ->
          throw new CliFailure(
              "permission: value=\"%s\" allowed=read, push, manage, backup, operate"
                  .formatted(name));
    };
  }

  /** Begins access control. */
  @Command(
      name = "init",
      mixinStandardHelpOptions = true,
      description =
          "Turn access control on, and print the operator's token, which is shown this once.")
  static final class Init implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();

    @Option(
        names = "--open",
        description = "Refuse nothing yet: first give all clients tokens, then say `access on`.")
    private boolean open;

    @Override
    public Integer call() {
      show(
          globals,
          "operator",
          "Keep it: it is not shown again, and whoever has it may do everything. Commands take it"
              + " from TENSORHOLD_TOKEN or --token-file.",
          access -> access.init(open));
      return 0;
    }
  }

  /** Commands on tokens. */
  @Command(
      name = "token",
      mixinStandardHelpOptions = true,
      description = "Make tokens.",
      subcommands = Create.class)
  static final class Token implements Callable<Integer> {
    @Override
    public Integer call() {
      CommandLine.usage(this, System.out);
      return 0;
    }
  }

  /** Makes a token. */
  @Command(
      name = "create",
      mixinStandardHelpOptions = true,
      description = {
        "Print a new token for an identity, which is created if there is none of the name.",
        "Its earlier tokens stay valid until they are revoked."
      },
      footer = {"", "Example: tensorhold access token create trainer --push 'bert*' --days 30"})
  static final class Create implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();

    @Parameters(paramLabel = "NAME", description = "The identity: a person, job or team.")
    private String name = "";

    @Option(
        names = "--days",
        paramLabel = "N",
        defaultValue = "90",
        description = "How long it is valid; 0: until it is revoked (default: ${DEFAULT-VALUE}).")
    private int days = 90;

    @Option(names = "--read", paramLabel = "MODELS", description = "Let it read these.")
    private List<String> read = new ArrayList<>();

    @Option(names = "--push", paramLabel = "MODELS", description = "Let it train these.")
    private List<String> push = new ArrayList<>();

    @Option(names = "--manage", paramLabel = "MODELS", description = "Let it do all to these.")
    private List<String> manage = new ArrayList<>();

    @Option(
        names = "--backup",
        paramLabel = "MODELS",
        description = "Let it read these, and make checkpoints of them.")
    private List<String> backup = new ArrayList<>();

    @Option(names = "--operate", description = "Let it change servers and access.")
    private boolean operate;

    @Override
    public Integer call() {
      requireIdentity(name);
      if (days < 0) {
        throw new CliFailure("--days: value=%d allowed=0 or more".formatted(days));
      }
      List<Grant> grants = new ArrayList<>();
      read.forEach(models -> grants.add(grant(Permission.READ, models)));
      push.forEach(models -> grants.add(grant(Permission.PUSH, models)));
      manage.forEach(models -> grants.add(grant(Permission.MANAGE, models)));
      backup.forEach(models -> grants.add(grant(Permission.BACKUP, models)));
      if (operate) {
        grants.add(grant(Permission.OPERATE, ""));
      }
      @Nullable Instant expires = days == 0 ? null : Instant.now().plus(Duration.ofDays(days));
      show(
          globals,
          name,
          "Keep it: it is not shown again. It has all grants of %s, also earlier and later ones.%s"
              .formatted(
                  name,
                  expires == null
                      ? ""
                      : " It expires at %s (--days)."
                          .formatted(expires.truncatedTo(ChronoUnit.SECONDS))),
          access -> access.createToken(name, expires, grants));
      return 0;
    }
  }

  /** Grants something. */
  @Command(
      name = "grant",
      mixinStandardHelpOptions = true,
      description = "Let an identity do something. In force at once, for open connections too.",
      footer = {
        "",
        "Examples:",
        "  tensorhold access grant trainer push 'bert*' gpt2",
        "  tensorhold access grant cert:ci.example.com manage 'nightly/*'",
        "  tensorhold access grant user:alice read '*'"
      })
  static final class GrantTo implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();
    @Mixin private What what = new What();

    @Override
    public Integer call() {
      requireIdentity(what.name);
      return change(
          globals,
          "%s may %s".formatted(what.name, what.text()),
          access -> access.grant(what.name, what.grants()));
    }
  }

  /** Withdraws a grant. */
  @Command(
      name = "withdraw",
      mixinStandardHelpOptions = true,
      description = {
        "Take a permission from an identity again, with the models as they were granted.",
        "Of push and backup, read is left; of manage, push."
      },
      footer = {"", "Example: tensorhold access withdraw trainer read 'bert*'"})
  static final class Withdraw implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();
    @Mixin private What what = new What();

    @Override
    public Integer call() {
      requireIdentity(what.name);
      String left;
      List<Server> unconfirmed = new ArrayList<>();
      try (TensorholdClient client = globals.connect()) {
        client.access().onUnconfirmed(unconfirmed::add).withdraw(what.name, what.grants());
        Identity caller = client.access().whoAmI().getIdentity();
        // A caller that has given up its own grant to operate can't list the rules.
        List<Identity> known =
            caller.getGrantsList().contains(grant(Permission.OPERATE, ""))
                ? client.access().rules().getIdentitiesList()
                : List.of(caller);
        left =
            known.stream()
                .filter(identity -> identity.getName().equals(what.name))
                .flatMap(identity -> identity.getGrantsList().stream())
                .map(AccessListCommand::text)
                .collect(Collectors.joining(", "));
      }
      String done =
          "%s has no such grant any more; it may %s"
              .formatted(what.name, left.isEmpty() ? "do nothing" : left);
      return done(globals, done, unconfirmed);
    }
  }

  /** Who and what a grant is for. */
  static final class What {
    @Parameters(
        index = "0",
        paramLabel = "NAME",
        description = "The identity; cert:NAME for a certificate's, user:NAME for a local user.")
    private String name = "";

    @Parameters(
        index = "1",
        paramLabel = "PERMISSION",
        description = "read, push, manage, backup or operate.")
    private String permission = "";

    @Parameters(
        index = "2..*",
        paramLabel = "MODELS",
        description = "Names, or prefixes with * behind them; none for operate.")
    private List<String> models = new ArrayList<>();

    private List<Grant> grants() {
      return AccessCommand.grants(permission(permission), models);
    }

    private String text() {
      return (permission + " " + String.join(" ", models)).strip();
    }
  }

  /** Revokes tokens. */
  @Command(
      name = "revoke",
      mixinStandardHelpOptions = true,
      description = "Revoke an identity with all its tokens and grants, or one of its tokens.",
      footer = {"", "Example: tensorhold access revoke trainer --token 3f9c01ab"})
  static final class Revoke implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();

    @Parameters(paramLabel = "NAME", description = "The identity.")
    private String name = "";

    @Option(
        names = "--token",
        paramLabel = "ID",
        description = "This token alone; `access list` shows ids.")
    private @Nullable String token;

    @Override
    public Integer call() {
      if (Main.TOKEN.matcher(name).find()) { // it would stand in the audit log, and stay valid
        throw new CliFailure(
            "NAME is a token: give its identity, which `access whoami` shows with it, and --token ID of `access list`");
      }
      // An empty id, as of a variable that is not set, would revoke the whole identity.
      if (token != null && !token.matches("(\\p{XDigit}{2})+")) {
        throw new CliFailure(
            "--token: value=\"%s\" allowed=an id of `access list`, such as 3f9c01ab"
                .formatted(token.replaceFirst("(?s)(tensorhold_).+", "$1..."))); // hides a token
      }
      byte[] id = token == null ? new byte[0] : HexFormat.of().parseHex(token);
      return change(
          globals,
          token == null
              ? name
                  + (name.startsWith("cert:")
                      ? " is revoked. Certificates with that name now count under their next one that is an identity: see docs/access.md"
                      : " is revoked, with all its tokens")
              : "token %s of %s is revoked".formatted(token, name),
          access -> access.revoke(name, id));
    }
  }

  /** Enforces access control. */
  @Command(
      name = "on",
      mixinStandardHelpOptions = true,
      description = "Refuse what is not granted. Clients that have a token go on.")
  static final class On implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();

    @Override
    public Integer call() {
      return change(globals, "what is not granted is refused", access -> access.enforce(true));
    }
  }

  /** Stops to enforce access control. */
  @Command(
      name = "off",
      mixinStandardHelpOptions = true,
      description = "Let everybody do everything. Identities, grants and tokens are kept.")
  static final class Off implements Callable<Integer> {
    @Mixin private Globals globals = new Globals();

    @Override
    public Integer call() {
      return change(globals, "everybody may do everything", access -> access.enforce(false));
    }
  }
}
