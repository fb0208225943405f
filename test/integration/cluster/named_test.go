package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// genericSecret returns a Secret like those of `kubectl create secret generic`. Tests use its ca.crt as a version marker. Its
// oversized "password" value must not be kept in snapshots.
func generic(namespace, name, kind, ca string) string {
	return fmt.Sprintf(`
apiVersion: v1
kind: Secret
metadata: {namespace: %s, name: %s}
type: %s
stringData: {ca.crt: %q, tls.crt: "", tls.key: "", password: %q}
---
`, namespace, name, kind, ca, strings.Repeat("no filter reads so much text ", 600))
}

// hasSecrets returns a check that a snapshot has exactly these Secrets. Each is written as "NAME TYPE CA", where CA is the value of
// ca.crt.
func hasSecrets(want ...string) func(*snapshot.Snapshot) error {
	return func(s *snapshot.Snapshot) error {
		var have []string
		for _, o := range s.Secrets {
			have = append(have, fmt.Sprintf("%s %s %s", o.Name, o.Type, o.Data["ca.crt"]))
		}
		if !slices.Equal(have, want) {
			return fmt.Errorf("secrets %q, want %q", have, want)
		}
		return nil
	}
}

// namedSecretsAreRead checks that, with the shipped roles, the watcher always reads TLS Secrets, but reads an Opaque Secret only while
// it is requested by name through Want.
func namedSecretsAreRead(t *testing.T, c *apiserver.Cluster) {
	shop := c.Namespace(t, "shop")
	c.Apply(t, generic(shop, "peers", "Opaque", "one")+generic(shop, "private", "Opaque", "no")+generic(shop, "usual", "kubernetes.io/tls", "tls"))
	source, log := watching(t, kubewatch.Config{Kubeconfig: shippedRoles(t, c)})
	s := complete(t, source)
	const usual = "usual kubernetes.io/tls tls"
	if err := hasSecrets(usual)(s); err != nil {
		t.Error(err)
	}
	wanted := []snapshot.Key{{Namespace: shop, Name: "missing"}, {Namespace: shop, Name: "peers"}, {Namespace: shop, Name: "usual"}}
	want := func() {
		t.Helper()
		product.Eventually(t, func() error {
			if !source.Want(wanted) {
				return fmt.Errorf("not read yet")
			}
			return nil
		})
	}
	want()
	s = sees(t, source, hasSecrets("peers Opaque one", usual))
	if _, kept := s.Secrets[0].Data["password"]; kept {
		t.Error("the snapshot keeps the oversized value")
	}
	c.Apply(t, generic(shop, "peers", "Opaque", "two"))
	sees(t, source, hasSecrets("peers Opaque two", usual))
	c.Apply(t, generic(shop, "missing", "Opaque", "found"))
	sees(t, source, hasSecrets("missing Opaque found", "peers Opaque two", usual))

	// Delete one Secret. Recreate another as a TLS Secret, and then as Opaque again. The two types have separate watches, and a deletion
	// that one watch sees must not remove the object that the other has read.
	c.Delete(t, generic(shop, "missing", "Opaque", ""))
	sees(t, source, hasSecrets("peers Opaque two", usual))
	c.Delete(t, generic(shop, "peers", "Opaque", "two"))
	c.Apply(t, generic(shop, "peers", "kubernetes.io/tls", "three"))
	sees(t, source, hasSecrets("peers kubernetes.io/tls three", usual))
	want()
	c.Delete(t, generic(shop, "peers", "kubernetes.io/tls", "three"))
	c.Apply(t, generic(shop, "peers", "Opaque", "four"))
	sees(t, source, func(s *snapshot.Snapshot) error {
		source.Want(wanted) // the daemon also repeats its request after each build
		return hasSecrets("peers Opaque four", usual)(s)
	})
	if h := source.Health(); !h.Troubled.IsZero() || len(h.Forbidden) > 0 {
		t.Errorf("reading Secrets by name is taken for trouble: %+v", h)
	}

	// A relist uses a new connection, which must read the requested Secrets before it replaces the old connection.
	before, listed := complete(t, source), source.Health().Listed
	source.Relist()
	product.Eventually(t, func() error {
		if s := complete(t, source); !slices.Equal(s.Secrets, before.Secrets) {
			t.Fatalf("the Secrets changed during the relist: %v", hasSecrets("peers Opaque four", usual)(s))
		}
		if !source.Health().Listed.After(listed) {
			return fmt.Errorf("the relist has not finished")
		}
		return nil
	})

	source.Want(nil)
	sees(t, source, hasSecrets(usual))
	if strings.Contains(log.String(), "no filter reads") || strings.Contains(log.String(), "refuses") {
		t.Error("the log contains a secret value or a permission error")
	}
}
