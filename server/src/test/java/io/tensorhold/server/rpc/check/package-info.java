@NullMarked
package io.tensorhold.server.rpc.check;

import org.jspecify.annotations.NullMarked;
