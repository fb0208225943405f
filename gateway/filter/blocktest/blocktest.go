// Package blocktest helps to test a filter's EdgePolicy block, such as "cache". It parses the block from YAML,
// and resolves it against a fake cluster. The policy is always named "p", in the namespace "shop".
package blocktest

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func policy() *snapshot.Meta { return &snapshot.Meta{Namespace: "shop", Name: "p"} }

// Read parses the value of a block from the YAML in text.
func Read(t testing.TB, kind filter.Kind, text string) *filter.Outcome {
	t.Helper()
	asJSON, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	value, err := filter.ParseJSON(asJSON)
	if err != nil {
		t.Fatal(err)
	}
	b := filter.NewBlock(policy(), "spec."+kind.Policy.Name)
	kind.Policy.Read(b, value)
	return b.Outcome
}

// Refuses checks that the block in text is invalid, and that one of its problems, written as "FIELD: MESSAGE", contains want.
func Refuses(t testing.TB, kind filter.Kind, text, want string) {
	t.Helper()
	outcome := Read(t, kind, text)
	if got := FormatProblems(outcome.Problems); !outcome.Invalid || !strings.Contains(got, want) {
		t.Errorf("%s: invalid: %t, with the problems\n%swant %q", text, outcome.Invalid, got, want)
	}
}

// FormatProblems writes a line "FIELD: MESSAGE" for each problem.
func FormatProblems(problems []problem.Problem) (lines string) {
	for _, p := range problems {
		lines += problem.Text(p.Field, p.Message) + "\n"
	}
	return lines
}

// World is a fake filter.World. It holds the objects of the namespace "shop" by name, and records the values that filters
// share and the problems that they report. The zero value is ready to use.
type World struct {
	// A test can set the embedded World to supply methods that this fake does not implement.
	filter.World
	Secrets, ConfigMaps map[string]map[string]string
	// Fetched is the data that the method Provider returns for every identity provider.
	Fetched *snapshot.Provider

	Shared   map[string]any
	Problems []problem.Problem
}

// Env returns the environment for resolving the policy's filters. To test a filter's Fit method, which adapts the filter to one
// route, also set the environment's Path and Route.
func (w *World) Env() *filter.Env {
	return &filter.Env{World: w, Claim: &claim.Claim{Kind: snapshot.KindEdgePolicy, Meta: policy()}, Memo: filter.Memo{}}
}

// Resolve reads a block, which must be valid, and resolves its filters.
func (w *World) Resolve(t testing.TB, kind filter.Kind, text string) (resolved []filter.Filter, err error) {
	t.Helper()
	outcome := Read(t, kind, text)
	if outcome.Invalid {
		t.Fatalf("%s is refused:\n%s", text, FormatProblems(outcome.Problems))
	}
	for _, f := range outcome.Filters {
		if resolver, ok := f.(filter.Resolver); ok {
			f, err = resolver.Resolve(w.Env())
			if err != nil {
				return nil, err
			}
		}
		if f != nil {
			resolved = append(resolved, f)
		}
	}
	return resolved, nil
}

// Pushed resolves a block, and returns the JSON that the proxy would get, with one filter on each line.
func (w *World) Pushed(t testing.TB, kind filter.Kind, text string) (lines []byte) {
	t.Helper()
	filters, err := w.Resolve(t, kind, text)
	if err != nil {
		t.Fatal(err)
	}
	for i, f := range filters {
		if i > 0 {
			lines = append(lines, '\n')
		}
		lines = filter.Append(lines, f)
	}
	return lines
}

func (w *World) Report(p problem.Problem) { w.Problems = append(w.Problems, p) }

func (w *World) Secret(ref claim.Ref, s claim.Setting, content string) (*snapshot.Secret, error) {
	entries, found := w.Secrets[ref.Name]
	if !found {
		return nil, w.Env().Refuse(s, problem.SecretNotFound,
			fmt.Sprintf("there is no Secret %s of type Opaque; create it with %s", ref.In("shop"), content))
	}
	secret := &snapshot.Secret{Key: ref.In("shop"), Type: "Opaque", Data: snapshot.SecretData{}}
	for key, value := range entries {
		secret.Data[key] = []byte(value)
	}
	return secret, nil
}

func (w *World) ConfigMap(ref claim.Ref, s claim.Setting) (*snapshot.ConfigMap, error) {
	entries, found := w.ConfigMaps[ref.Name]
	if !found {
		return nil, w.Env().RefuseConfigMap(ref.In("shop"), s, "it does not exist; create it")
	}
	return &snapshot.ConfigMap{Key: ref.In("shop"), Data: entries}, nil
}

func (w *World) LargeConfigMap(ref claim.Ref, s claim.Setting) (*snapshot.ConfigMap, error) {
	return w.ConfigMap(ref, s)
}

// ResolveRemoteURL returns an upstream named "HOST:PORT" for any URL, except that it fails for the host refused.test.
func (w *World) ResolveRemoteURL(url *claim.URL, _ claim.Setting) (model.Remote, []problem.Problem, error) {
	if url.Host == "refused.test" {
		return model.Remote{}, nil, errors.New("the host has no address that may be used")
	}
	return model.Remote{
		Upstream: model.UpstreamID(fmt.Sprintf("%s:%d", url.Host, url.Port)), Host: url.Host, TLS: url.TLS, Target: url.Target,
	}, nil, nil
}

func (w *World) IdentityProviderUpstream(url *claim.URL, s claim.Setting) (model.UpstreamID, []problem.Problem) {
	to, _, err := w.ResolveRemoteURL(url, s)
	if err != nil {
		return "", []problem.Problem{w.Env().Claim.Problem(s.Field, problem.AddressRefused, err.Error())}
	}
	return to.Upstream, nil
}

// OwnListenerUpstream always returns "". The real method falls back on the gateway's own listener for a hostname that is missing in DNS,
// and the fake does not simulate such names.
func (w *World) OwnListenerUpstream(*claim.URL) model.UpstreamID { return "" }

func (w *World) Provider(string) *snapshot.Provider { return w.Fetched }

func (w *World) Share(name string, value func() any) {
	if w.Shared == nil {
		w.Shared = map[string]any{}
	}
	w.Shared[name] = value()
}

func (w *World) DependOn(...model.TLSDependency) {}

func (w *World) ShareAllowList(c *model.IPAllowList) string {
	if c == nil {
		return ""
	}
	w.Share("clients-"+string(c.ID), func() any { return c })
	return "clients-" + string(c.ID)
}
