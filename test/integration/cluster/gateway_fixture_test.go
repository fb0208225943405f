package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/jsonpath"
	"sigs.k8s.io/yaml"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/sync/assemble/routing"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/sync/status/kubestatus"
	"headgate/sync/status/programmed"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// gatewayFixture is the environment of the Gateway API tests: a cluster, and the state that survives restarts of an edge host.
// Its methods identify objects by an id of the form "Kind/name", in the namespace default.
type gatewayFixture struct {
	*apiserver.Cluster
	settings config.Config
	stateDir string // where the host saves the Gateway API objects that it has read
	version  string
	// The status writer asks whether a Gateway's listeners are served, and sets the Programmed condition accordingly. servingState holds the
	// fake response to that question. An empty Response means that all listeners are served.
	servingState atomic.Pointer[programmed.Response]
}

// gatewayHost is a stand-in for the daemon. It watches the cluster, builds the routing model and writes statuses, but runs no nginx.
type gatewayHost struct {
	*kubewatch.Source
	log  *testlog.Buffer
	stop func()
}

func (g *gatewayFixture) startHost(t *testing.T, extraFeatures ...snapshot.Feature) gatewayHost {
	t.Helper()
	log := &testlog.Buffer{}
	logger := newTestLogger(t, log)
	var writer *kubestatus.Writer // declared first, because the source and the writer refer to each other
	source, err := kubewatch.New(kubewatch.Config{
		Kubeconfig: g.settings.Kubeconfig, Namespaces: g.settings.Namespaces, Features: append(extraFeatures, snapshot.GatewayClasses),
		Controllers: g.settings.ControllerNames,
		GatewayDir:  g.stateDir, Recheck: 300 * time.Millisecond, Logger: logger,
		StatusChanged: func(kind string, key snapshot.Key) { writer.StatusChanged(kind, key) },
	})
	if err == nil {
		writer, err = kubestatus.New(kubestatus.Config{
			Client: source.Client, Observed: source.Observed, Addresses: []string{"192.0.2.10"}, Identity: "edge", Logger: logger,
			Programmed: func(context.Context, programmed.Request) programmed.Response { return *g.servingState.Load() },
		})
	}
	product.Must(t, err)
	builder := compose.New(routing.BuildOptions(g.settings))
	stopSource, stopWriter := runInBackground(t, source.Run), runInBackground(t, writer.Run)
	runInBackground(t, func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-source.Changed():
			}
			if s, ok := source.Snapshot(); ok {
				result := builder.Build(s, time.Now())
				writer.Update(
					kubestatus.Desired{Snapshot: s, Problems: result.Problems, Gateways: gatewayapi.StatusesOf(result.Report), Policies: result.Policies})
			}
		}
	})
	return gatewayHost{source, log, func() { stopWriter(); stopSource() }}
}

func (g *gatewayFixture) allRoleOptions() rbac.Options {
	options := rbac.From(g.settings)
	options.GatewayServices = true
	return options
}

func (g *gatewayFixture) grantAll(t *testing.T) {
	t.Helper()
	options := g.allRoleOptions()
	g.Apply(t, rolesWithout(t, options, nil, nil))
	awaitRoles(t, g.settings.Kubeconfig, rbac.Rules(options))
}

func (g *gatewayFixture) grantAllExcept(t *testing.T, except string) {
	t.Helper()
	options := g.allRoleOptions()
	rule, verbs := rbac.Rule{Group: snapshot.GatewayGroup, Resource: except}, []string{"list", "watch"}
	g.Apply(t, rolesWithout(t, options, &rule, verbs))
	awaitDenied(t, clientOf(t, g.settings.Kubeconfig), rule, verbs)
}

func (g *gatewayFixture) manifest(id, spec string) string {
	kind, name, _ := strings.Cut(id, "/")
	return fmt.Sprintf("---\napiVersion: %s/%s\nkind: %s\nmetadata: {name: %s}\nspec: {%s}\n",
		snapshot.GatewayGroup, g.version, kind, name, spec)
}

func (g *gatewayFixture) dynamicClientFor(id string) (client dynamic.ResourceInterface, name string) {
	kindName, name, _ := strings.Cut(id, "/")
	kind, _ := snapshot.KindNamed(kindName)
	if kind.Group == snapshot.GatewayGroup {
		kind.Version = g.version
	}
	all := dynamic.NewForConfigOrDie(g.Config()).Resource(schema.GroupVersionResource{
		Group: kind.Group, Version: kind.Version, Resource: kind.Resource,
	})
	if kind.Namespaced {
		return all.Namespace("default"), name
	}
	return all, name
}

// On failure, getJSONPath returns the error message.
func (g *gatewayFixture) getJSONPath(t *testing.T, id, template string) string {
	t.Helper()
	client, name := g.dynamicClientFor(id)
	path := jsonpath.New(id).AllowMissingKeys(true)
	product.Must(t, path.Parse(template))
	var out strings.Builder
	o, err := client.Get(t.Context(), name, metav1.GetOptions{})
	if err == nil {
		err = path.Execute(&out, o.Object)
	}
	if err != nil {
		return err.Error()
	}
	return out.String()
}

func (g *gatewayFixture) awaitJSONPath(t *testing.T, id, template, want string) {
	t.Helper()
	product.Eventually(t, func() error {
		if got := g.getJSONPath(t, id, template); got != want {
			return fmt.Errorf("%s %s: %q, want %q\n%s", id, template, got, want, g.getJSONPath(t, id, "{.status}"))
		}
		return nil
	})
}

func (g *gatewayFixture) patch(t *testing.T, id, operations string, subresource ...string) {
	t.Helper()
	client, name := g.dynamicClientFor(id)
	text, err := yaml.YAMLToJSON([]byte("[" + operations + "]"))
	if err == nil {
		_, err = client.Patch(t.Context(), name, types.JSONPatchType, text, metav1.PatchOptions{}, subresource...)
	}
	product.Must(t, err)
}

func (g *gatewayFixture) awaitEvent(t *testing.T, id, text string) {
	t.Helper()
	awaitText(t, text, func() any { return listEvents(t, g.Cluster, "default", g.getJSONPath(t, id, "{.metadata.uid}")) })
}

func awaitText(t *testing.T, text string, read func() any) {
	t.Helper()
	product.AwaitText(t, text, func() string { return fmt.Sprint(read()) })
}
