package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.log.CatalogCommand;
import org.junit.jupiter.api.Test;

class ClusterMembersTest {
  @Test
  void replacedServerIsNoLongerDraining() {
    CatalogState catalog = new CatalogState();
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getJoinBuilder().setId("a");
    catalog.apply(1, 1, command.build());
    command.getDrainBuilder().setServerId("a");
    catalog.apply(1, 2, command.build());
    assertThat(catalog.map().getDrainingList()).containsExactly("a");

    command.getReplaceBuilder().setFormer("a").getServerBuilder().setId("b");
    catalog.apply(1, 3, command.build());

    assertThat(catalog.map().getDrainingList()).isEmpty();
  }
}
