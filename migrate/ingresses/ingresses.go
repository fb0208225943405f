// Package ingresses translates Ingresses into Gateway API objects and EdgePolicies, for `headgate migrate ingress`. It reads them as the
// daemon does, and writes the result through migrate/framework. It lists whatever it cannot translate. A path with access control never
// becomes an unprotected rule. The package does no I/O.
package ingresses

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

// Options say what to read and what to write.
type Options struct {
	// Source is the daemon's parser for Ingresses and their annotations. Its own class settings are ignored; Class selects the Ingresses.
	Source ingress.Source
	// Class is a comma-separated list of the Ingress classes to convert. If it is "", all Ingresses must have the same class.
	Class        string
	Gateway      snapshot.Key
	GatewayClass string
	// TrustsForwardedHeaders is set if headgate.yaml lets a proxy in front report the client's scheme.
	TrustsForwardedHeaders bool
}

// NoClass stands for the class of an Ingress that names none.
const NoClass = "-"

// Migration is the result of Translate.
type Migration struct {
	Objects []Object `json:"objects"`
	// Closed lists the rules that could not be translated safely. They fail closed, and return 500.
	Closed []string `json:"closed"`
	// Lost lists the other features that were not translated.
	Lost []string `json:"lost"`
	// Notes lists small differences in behaviour.
	Notes []string `json:"notes"`
}

// Object is a manifest.
type Object struct {
	APIVersion string   `json:"apiVersion"`
	Kind       string   `json:"kind"`
	Metadata   Metadata `json:"metadata"`
	Spec       any      `json:"spec"`
}

// Metadata names an Object.
type Metadata struct {
	Namespace   string            `json:"namespace"`
	Name        string            `json:"name"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

func (m *Migration) YAML() ([]byte, error) {
	var out []byte
	comment := func(title string, lines []string) {
		if len(lines) > 0 {
			out = fmt.Appendf(out, "# %s:\n", title)
		}
		for _, line := range lines {
			singleLine := strings.Join(strings.Fields(textfile.Printable(line, ' ')), " ") // A line break would end the YAML comment.
			out = fmt.Appendf(out, "#   %s\n", singleLine)
		}
	}
	comment("Closed: these rules return 500 until you replace their ExtensionRef filter", m.Closed)
	comment("Not translated", m.Lost)
	comment("Different", m.Notes)
	for _, o := range m.Objects {
		text, err := yaml.Marshal(o)
		if err != nil {
			return nil, fmt.Errorf("write %s %s: %w", o.Kind, o.Metadata.Name, err)
		}
		out = append(out, "---\n"...)
		out = append(out, text...)
	}
	return out, nil
}

type translation struct {
	Migration
	Options
	services map[snapshot.Key]*snapshot.Service
	// backendsWithTLS holds the Service ports that already have a BackendTLSPolicy.
	backendsWithTLS map[string]bool
	// access has the converted access control of each Ingress, such as its IP allow-list.
	access map[*claim.Claim]*access

	conversion      *framework.Conversion
	closedRuleCount int
}

// Translate converts the Ingresses of a snapshot. It uses the snapshot's Services only to look up port names and numbers.
func Translate(s *snapshot.Snapshot, o Options) (*Migration, error) {
	t := &translation{
		Migration: Migration{Closed: []string{}, Lost: []string{}, Notes: []string{}},
		Options:   o, services: map[snapshot.Key]*snapshot.Service{}, backendsWithTLS: map[string]bool{}, access: map[*claim.Claim]*access{},
	}
	for _, service := range s.Services {
		t.services[service.Key] = service
	}
	claims, err := t.readIngresses(s)
	if err != nil {
		return nil, err
	}
	t.convert(claims)
	for _, list := range []*[]string{&t.Closed, &t.Lost, &t.Notes} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	return &t.Migration, nil
}

// The claims are returned oldest first.
func (t *translation) readIngresses(s *snapshot.Snapshot) ([]*claim.Claim, error) {
	// Stop at any error, because the file might hold an Ingress that protects a path.
	for _, f := range s.Faults {
		if !f.Warning {
			return nil, fmt.Errorf("%s: %s", f.Origin, f.Message)
		}
	}
	chosen := map[snapshot.Key]*snapshot.Ingress{}
	classes := map[string]bool{}
	for _, in := range s.Ingresses {
		if other := chosen[in.Key]; other != nil {
			return nil, fmt.Errorf("%s and %s both define Ingress %s; remove one", other.Origin, in.Origin, in.Key)
		}
		var classInSpec string
		if in.Spec.IngressClassName != nil {
			classInSpec = *in.Spec.IngressClassName
		}
		class := cmp.Or(classInSpec, in.Annotations[annotations.IngressClass], NoClass)
		classes[class] = true
		if t.Class == "" || slices.Contains(strings.Split(t.Class, ","), class) {
			chosen[in.Key] = in
		}
	}
	if len(classes) == 0 {
		return nil, errors.New("the input has no Ingress")
	}
	classIsAmbiguous := t.Class == "" && len(classes) > 1
	if classIsAmbiguous || len(chosen) == 0 {
		all := strings.Join(slices.Sorted(maps.Keys(classes)), ",")
		return nil, fmt.Errorf("the Ingresses have the classes %s; use --class to choose the classes that should share one Gateway", all)
	}
	var claims []*claim.Claim
	sorted := slices.SortedFunc(maps.Values(chosen), func(a, b *snapshot.Ingress) int { return a.Compare(b.Key) })
	t.Source.NewReader().Read(&snapshot.Snapshot{Ingresses: sorted}, func(key claim.Key, c *claim.Claim) {
		claims = append(claims, c)
		t.access[c] = t.readAccess(c, chosen[key.Key])
		t.reportUntranslated(c, chosen[key.Key])
	})
	slices.SortFunc(claims, claim.CompareAge)
	return claims, nil
}

func addFinding(list *[]string, c *claim.Claim, format string, args ...any) {
	*list = append(*list, c.Key().String()+": "+fmt.Sprintf(format, args...))
}
