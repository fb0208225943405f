package cluster

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/gateway/snapshot"
	"headgate/ops/doctor"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/manifests"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// sampleOf returns the snapshot's object of this kind that is named "sample". testdata/kinds.yaml has one for each kind.
func sampleOf(kind snapshot.Kind, s *snapshot.Snapshot) snapshot.Object {
	if kind.Namespaced {
		return kind.Find(s, snapshot.Key{Namespace: "default", Name: "sample"})
	}
	return kind.Find(s, snapshot.Key{Name: "sample"})
}

// allFeatures returns the features that together make the watcher read every kind, including optional kinds such as Nodes.
func allFeatures() (features []snapshot.Feature) {
	for _, kind := range snapshot.Kinds() {
		features = append(features, kind.Feature)
	}
	return features
}

// grantRoles applies the basic roles and those for the given features, and returns a kubeconfig for their ServiceAccount.
func grant(t *testing.T, c *apiserver.Cluster, features []snapshot.Feature) string {
	t.Helper()
	options := rbac.From(configured("", nil, ""))
	options.Features = features
	c.Apply(t, string(rbac.YAML(options, "test")))
	kubeconfig := c.ServiceAccountKubeconfig(t, options.Account.Namespace, options.Account.Name)
	awaitRoles(t, kubeconfig, rbac.Rules(options))
	return kubeconfig
}

// Every kind in snapshot.Kinds must be covered by the generated roles, and must decode to the same object whether it comes from the
// API server or from a manifest file.
func TestEveryKindIsRead(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	c.Install(t, snapshot.Kinds()...)
	c.Apply(t, product.Read(t, "testdata/kinds.yaml"))
	source, _ := watching(t, kubewatch.Config{Kubeconfig: grant(t, c, allFeatures()), Features: allFeatures()})
	sees(t, source, func(s *snapshot.Snapshot) error {
		if !source.ConfigMaps().Want([]snapshot.Key{{Namespace: "default", Name: "sample"}}) {
			return fmt.Errorf("the ConfigMap is not read yet: %v", s.ConfigMaps)
		}
		return nil
	})
	watched := sees(t, source, unread(func(snapshot.Kind) snapshot.Cause { return "" }))

	folder, err := manifests.New(manifests.Config{Folders: []string{"testdata"}, StateDir: t.TempDir()})
	product.Must(t, err)
	start(t, folder.Run)
	<-folder.Changed()
	written, _ := folder.Snapshot()

	for _, kind := range snapshot.Kinds() {
		if sampleOf(kind, watched) == nil {
			t.Errorf("no %s was read: is there one in testdata/kinds.yaml?", kind.Name)
		}
		if diff := cmp.Diff(sampleOf(kind, watched), sampleOf(kind, written),
			cmpopts.IgnoreTypes(snapshot.Meta{}), cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{})); diff != "" {
			t.Errorf("%s (-API +manifests):\n%s%v", kind.Name, diff, written.Faults)
		}
	}

	t.Run("a heartbeat is no change", func(t *testing.T) {
		beat := `{"status":{"conditions":[{"type":"DiskPressure","status":"False","lastHeartbeatTime":"2026-01-02T03:04:05Z"}]}}`
		if _, err := c.Client.CoreV1().Nodes().Patch(t.Context(), "sample", types.MergePatchType, []byte(beat), metav1.PatchOptions{}, "status"); err != nil {
			t.Fatal(err)
		}
		c.Apply(t, "apiVersion: v1\nkind: Node\nmetadata: {name: then}") // once this Node is seen, the heartbeat has been processed too
		if s := sees(t, source, nodes("sample then")); s.Nodes[0] != watched.Nodes[0] {
			t.Errorf("the node is another object: %+v", s.Nodes[0])
		}
	})
	t.Run("a malformed custom resource costs only itself", func(t *testing.T) {
		c.Apply(t, "apiVersion: cilium.io/v2\nkind: CiliumNode\nmetadata: {name: odd}\nspec: {ipam: {podCIDRs: 7}}")
		sees(t, source, func(s *snapshot.Snapshot) error {
			if len(s.CiliumNodes) != 1 || len(s.Faults) != 1 || !strings.Contains(s.Faults[0].Message, "spec.ipam.podCIDRs") {
				return fmt.Errorf("%d CiliumNodes, faults %v", len(s.CiliumNodes), s.Faults)
			}
			return nil
		})
	})
	c.Delete(t, product.Read(t, "testdata/kinds.yaml"))
	sees(t, source, func(s *snapshot.Snapshot) error {
		for _, kind := range snapshot.Kinds() {
			if sampleOf(kind, s) != nil && kind.Name != "Namespace" { // the test cluster has no controller that finalizes Namespaces
				return fmt.Errorf("the deleted %s is still there", kind.Name)
			}
		}
		return nil
	})
}

// hasUnreadCauses returns a snapshot check. For each optional kind, want returns why the kind should be unreadable, or "" if it should
// be readable.
func unread(want func(snapshot.Kind) snapshot.Cause) func(*snapshot.Snapshot) error {
	return func(s *snapshot.Snapshot) error {
		causes := map[string]snapshot.Cause{}
		for _, u := range s.Unread {
			causes[u.Kind] = u.Cause
		}
		for _, kind := range snapshot.Kinds() {
			if kind.Optional() && !kind.ByName && causes[kind.Name] != want(kind) {
				return fmt.Errorf("unread: %v, want %q for %s", s.Unread, want(kind), kind.Name)
			}
		}
		return nil
	}
}

// hasNodes returns a check that a snapshot has exactly these Nodes. want lists their names, separated by spaces.
func nodes(want string) func(*snapshot.Snapshot) error {
	return func(s *snapshot.Snapshot) error {
		var names []string
		for _, n := range s.Nodes {
			names = append(names, n.Name)
		}
		if got := strings.Join(names, " "); got != want {
			return fmt.Errorf("nodes %q, want %q", got, want)
		}
		return nil
	}
}

// The watcher follows the installation and removal of CRDs and roles for optional kinds, and stays healthy throughout.
func TestOptionalKindsComeAndGo(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	kubeconfig := grant(t, c, nil) // the basic roles, without optional kinds
	source, log := watching(t, kubewatch.Config{Kubeconfig: kubeconfig, Features: allFeatures(), Recheck: 200 * time.Millisecond})
	// The arguments are the expected reasons why built-in and custom kinds cannot be read. "" means readable.
	expect := func(builtIn, custom snapshot.Cause) *snapshot.Snapshot {
		t.Helper()
		s := sees(t, source, unread(func(kind snapshot.Kind) snapshot.Cause {
			if kind.Custom {
				return custom
			}
			return builtIn
		}))
		if h := source.Health(); len(h.Forbidden) > 0 || strings.Contains(h.Trouble, "listed anew") {
			t.Errorf("an optional kind makes the connection look unhealthy: %+v", h)
		}
		return s
	}

	expect(snapshot.Forbidden, snapshot.NotInstalled)
	lines := runDoctor(t, configured(kubeconfig, nil, ""))["rbac"]
	if len(lines) != 2 || lines[0].Verdict != doctor.Warn || !strings.Contains(lines[0].Message, "may not list, watch nodes") ||
		lines[1].Verdict != doctor.Warn || !strings.Contains(lines[1].Message, "may not list, watch configmaps") {
		t.Errorf("doctor should warn about nodes and ConfigMaps only: %v", lines)
	}
	c.Install(t, snapshot.Kinds()...)
	c.Apply(t, product.Read(t, "testdata/kinds.yaml"))
	expect(snapshot.Forbidden, snapshot.Forbidden)
	if n := strings.Count(log.String(), "resources: [nodes]"); n != 1 {
		t.Errorf("the missing rule was logged %d times", n)
	}

	grant(t, c, allFeatures())
	if s := expect("", ""); len(s.Nodes) != 1 || len(s.BlockAffinities) != 1 {
		t.Errorf("readable, but not read: %+v", s)
	}

	// After the role is removed and the watcher reconnects, it keeps the objects that it has already read.
	product.Must(t, c.Client.RbacV1().ClusterRoles().Delete(t.Context(), "headgate-optional", metav1.DeleteOptions{}))
	awaitRight(t, clientOf(t, kubeconfig), rbac.Rule{Resource: "nodes"}, []string{"watch"}, false)
	source.Relist()
	if err := nodes("sample")(expect(snapshot.Forbidden, snapshot.Forbidden)); err != nil {
		t.Error(err)
	}

	// An object that was deleted in the meantime disappears once the role is back.
	c.Delete(t, "apiVersion: v1\nkind: Node\nmetadata: {name: sample}")
	grant(t, c, allFeatures())
	expect("", "")
	sees(t, source, nodes(""))

	for _, kind := range snapshot.Kinds() {
		if kind.Custom {
			c.Delete(t, apiserver.CRD(kind))
		}
	}
	if s := expect("", snapshot.NotInstalled); len(s.BlockAffinities)+len(s.CiliumNodes) > 0 {
		t.Errorf("objects outlive their definition: %+v", s)
	}
}

// The API group projectcalico.org/v3 is served either by CRDs or by Calico's aggregated API server. The latter only mirrors the v1
// CRDs, so headgate must ignore it. With real v3 CRDs and roles that do not cover them, doctor must warn.
func TestCalicosV3CRDsUnderOlderRoles(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	options := rbac.From(configured("", nil, ""))
	roles := slices.DeleteFunc(strings.Split(string(rbac.YAML(options, "test")), "\n"), func(line string) bool { return strings.Contains(line, "[projectcalico.org]") })
	c.Apply(t, strings.Join(roles, "\n"))
	kubeconfig := c.ServiceAccountKubeconfig(t, options.Account.Namespace, options.Account.Name)
	awaitRoles(t, kubeconfig, slices.DeleteFunc(rbac.Rules(options), func(r rbac.Rule) bool { return r.Kind == snapshot.BlockAffinityV3 }))
	v3, _ := snapshot.KindNamed(snapshot.BlockAffinityV3)

	const aggregated = `
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v3.projectcalico.org}
spec: {group: projectcalico.org, version: v3, groupPriorityMinimum: 1500, versionPriority: 200,
    insecureSkipTLSVerify: true, service: {namespace: default, name: none}}`
	c.Apply(t, aggregated)
	product.Eventually(t, func() error {
		if _, err := c.Client.Discovery().ServerResourcesForGroupVersion(v3.APIVersion()); !apierrors.IsServiceUnavailable(err) {
			return fmt.Errorf("discovery does not answer 503: %w", err)
		}
		return nil
	})
	if kubewatch.Installed(t.Context(), c.Client, v3) {
		t.Error("an aggregated API server that is down is taken for the CRDs")
	}
	c.Delete(t, aggregated)
	// Imitate the aggregated server: install BlockAffinities without IPAMBlocks, the resource that Beside names.
	mirror := v3
	mirror.Beside = ""
	c.Install(t, mirror)
	if kubewatch.Installed(t.Context(), c.Client, v3) {
		t.Error("a group without IPAMBlocks is taken for the CRDs")
	}

	c.Install(t, v3)
	c.Apply(t, "apiVersion: v1\nkind: Node\nmetadata: {name: n1}")
	source, _ := watching(t, kubewatch.Config{Kubeconfig: kubeconfig, Features: options.Features})
	sees(t, source, nodes("n1"))
	mentions(t, snapshot.BlockAffinityV3+" Forbidden", func() any { return complete(t, source).Unread })
	lines := runDoctor(t, configured(kubeconfig, nil, ""))["rbac"]
	if len(lines) != 1 || lines[0].Verdict != doctor.Warn || !strings.Contains(lines[0].Message, "Calico's v3 CRDs") {
		t.Errorf("doctor should only warn about the new rule: %v", lines)
	}
}

// MetalLB keeps BGP passwords in basic-auth Secrets. The watcher must not read such a Secret from any other namespace.
func TestPasswordsAreReadInMetalLBsNamespaceOnly(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	keys := []snapshot.Key{{Namespace: c.Namespace(t, "metallb"), Name: "tor"}, {Namespace: c.Namespace(t, "shop"), Name: "tor"}}
	for _, key := range keys {
		c.Apply(t, "apiVersion: v1\nkind: Secret\ntype: kubernetes.io/basic-auth\nstringData: {password: sesame}\nmetadata: {name: tor, namespace: "+key.Namespace+"}")
	}
	source, _ := watching(t, kubewatch.Config{Kubeconfig: grant(t, c, nil), MetalLBNamespace: keys[0].Namespace})
	sees(t, source, func(s *snapshot.Snapshot) error {
		if !source.Want(keys) || len(s.Secrets) != 1 || s.Secrets[0].Key != keys[0] || string(s.Secrets[0].Data[snapshot.PasswordKey]) != "sesame" {
			return fmt.Errorf("Secrets: %v", s.Secrets)
		}
		return nil
	})
}
