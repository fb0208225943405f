package rbac

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"

	"headgate/config"
)

func optionsWith(change func(*config.Config)) Options {
	c := config.Default()
	change(&c)
	return From(c)
}

// optionVariants returns the setups to test. Names such as "123", "null", "on" and "1e3" check that the YAML output quotes them.
func optionVariants() map[string]Options {
	return map[string]Options{
		"cluster": optionsWith(func(*config.Config) {}),
		"namespaces": optionsWith(func(c *config.Config) {
			c.Namespaces = []string{"shop", "123", "null"}
			c.DefaultCertificate = "certs/wildcard"
		}),
		"read only": optionsWith(func(c *config.Config) { c.Status.Enabled = false }),
		"granted":   {Account: Account{"edge", "edge"}, GrantedSecrets: true, DefaultCertificate: "certs/wildcard"},
		"elsewhere": {Account: Account{"edge", "on"}, WritesStatus: true, LeaseNamespace: "leases", LeaseName: "1e3"},
	}
}

// The YAML output is assembled as text, so that it can have comments. It must decode to the same objects as the JSON output.
func TestYAMLAndJSONOutputsAreEquivalent(t *testing.T) {
	for name, o := range optionVariants() {
		text, err := JSON(o)
		if err != nil {
			t.Fatal(err)
		}
		var list struct{ Items []any }
		if err := json.Unmarshal(text, &list); err != nil {
			t.Fatal(err)
		}
		var documents []any
		for document := range bytes.SplitSeq(YAML(o, "test"), []byte("---\n")) {
			var decoded any
			if err := yaml.UnmarshalStrict(document, &decoded); err != nil {
				t.Fatalf("%s: %v\n%s", name, err, document)
			}
			documents = append(documents, decoded)
		}
		if diff := cmp.Diff(list.Items, documents); diff != "" {
			t.Errorf("%s (-JSON +YAML):\n%s", name, diff)
		}
	}
}

func TestRulesAreUniqueAndMinimal(t *testing.T) {
	for name, o := range optionVariants() {
		seen := map[string]bool{}
		for _, r := range Rules(o) {
			id := r.Namespace + " " + r.Group + " " + r.Resource + " " + strings.Join(r.Names, ",")
			if seen[id] {
				t.Errorf("%s: %s has two rules", name, id)
			}
			seen[id] = true
			if r.Why == "" || len(r.Verbs) == 0 || r.roleSuffix == "" {
				t.Errorf("%s: the rule lacks a reason, verbs or a role: %+v", name, r)
			}
			if !slices.IsSorted(r.Verbs) {
				t.Errorf("%s: verbs %v are not sorted", name, r.Verbs)
			}
			for _, verb := range r.Verbs {
				if !o.WritesStatus && !slices.Contains([]string{"get", "list", "watch"}, verb) {
					t.Errorf("%s: %s %s although nothing is written", name, verb, r.Resource)
				}
			}
			// With a list of namespaces, only IngressClasses and the rules of the optional role may apply to the whole cluster.
			mayBeClusterWide := len(o.Namespaces) == 0 || r.Resource == "ingressclasses" || r.roleSuffix == optionalRole
			if r.Namespace == "" && !mayBeClusterWide {
				t.Errorf("%s: %s is granted cluster-wide despite the list of namespaces", name, r.Resource)
			}
		}
	}
	// If headgate already reads the namespace of the default certificate, it needs no rule that names this one Secret.
	certificateInServedNamespace := optionsWith(func(c *config.Config) {
		c.Namespaces = []string{"certs"}
		c.DefaultCertificate = "certs/wildcard"
	})
	for _, r := range Rules(certificateInServedNamespace) {
		if r.Resource == "secrets" && len(r.Names) > 0 {
			t.Error("a default certificate in a namespace that is read needs no rule of its own")
		}
	}
}

// Cilium's and Calico's pod address blocks are needed only if headgate installs IP routes to the pods (reach.routes).
func TestPodBlocksAreGrantedOnlyForRoutes(t *testing.T) {
	for _, routes := range []bool{true, false} {
		options := optionsWith(func(c *config.Config) { c.Reach.Routes = routes })
		text := string(YAML(options, "test"))
		for resource, want := range map[string]bool{"[nodes]": true, "[ciliumnodes]": routes, "[blockaffinities]": routes} {
			if granted := strings.Contains(text, resource); granted != want {
				t.Errorf("with reach.routes %t, %s is granted: %t, want %t\n%s", routes, resource, granted, want, text)
			}
		}
	}
}

// With GrantedSecrets, an administrator grants Secrets per namespace. Only the configured default certificate still gets a rule.
func TestGrantedSecretsLeaveOnlyRulesForNamedSecrets(t *testing.T) {
	for _, namespaces := range [][]string{nil, {"certs"}} {
		o := Options{GrantedSecrets: true, Namespaces: namespaces, DefaultCertificate: "certs/wildcard"}
		rules := slices.DeleteFunc(Rules(o), func(r Rule) bool { return r.Resource != "secrets" })
		if len(rules) != 1 || rules[0].Namespace != "certs" || rules[0].OnlyName() != "wildcard" {
			t.Errorf("namespaces %v: got %+v, want one rule for certs/wildcard", namespaces, rules)
		}
	}
}

// Every setup needs an optional rule for the ConfigMap in which Kubernetes publishes its CA. That also holds for ForEndpoints, the reduced
// options for an additional cluster from which headgate only reads endpoints.
func TestEveryModeCanReadTheClusterCA(t *testing.T) {
	for name, o := range optionVariants() {
		readsCA := func(r Rule) bool {
			return r.Namespace == o.Account.Namespace && r.OnlyName() == "kube-root-ca.crt" && r.Optional()
		}
		if !slices.ContainsFunc(Rules(o), readsCA) || !slices.ContainsFunc(Rules(o.ForEndpoints()), readsCA) {
			t.Errorf("%s: the rule is missing", name)
		}
	}
}
