package adapter;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.Authorizer;

/** Stands in for the Authorizer, through which tests set up their rules. The nodes store and enforce the rules. */
record Rules(Cluster cluster) {
    public List<?> createAcls(Object context, List<AclBinding> rules) throws Exception {
        cluster.admin().createAcls(rules).all().get();
        cluster.settle();
        return Collections.nCopies(rules.size(), CompletableFuture.completedFuture(AclCreateResult.SUCCESS));
    }

    public List<?> deleteAcls(Object context, List<AclBindingFilter> filters) throws Exception {
        List<Object> results = new ArrayList<>();
        for (AclBindingFilter filter : filters) {
            var deleted = cluster.admin().deleteAcls(List.of(filter)).all().get().stream()
                .map(AclDeleteResult.AclBindingDeleteResult::new).toList();
            results.add(CompletableFuture.completedFuture(new AclDeleteResult(deleted)));
        }
        cluster.settle();
        return results;
    }

    public Collection<AclBinding> acls(AclBindingFilter filter) throws Exception {
        cluster.settle();
        return cluster.admin().describeAcls(filter).values().get();
    }

    /** What a server of 4.0 returns. */
    Optional<Object> asAuthorizer() {
        return cluster.users.enabled ? Optional.of(StandIn.of(Authorizer.class, this)) : Optional.empty();
    }

    /** What a server of 4.4 returns. */
    Optional<Object> asPlugin() {
        return asAuthorizer().map(authorizer -> Plugin.wrapInstance(authorizer, null, "authorizer.class.name"));
    }
}
