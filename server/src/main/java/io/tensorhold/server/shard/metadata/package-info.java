@NullMarked
package io.tensorhold.server.shard.metadata;

import org.jspecify.annotations.NullMarked;
