/** Tests of lookups in the catalog. */
@NullMarked
package io.tensorhold.server.lookup;

import org.jspecify.annotations.NullMarked;
