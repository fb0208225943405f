package compose_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
)

// An empty uid means that the Ingress comes from a manifest file instead of a cluster.
func withoutClass(name, uid string) *snapshot.Ingress {
	return &snapshot.Ingress{
		Meta: snapshot.Meta{Key: snapshot.Key{Namespace: "shop", Name: name}, UID: uid},
		Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{{Host: name + ".test", IngressRuleValue: networkingv1.IngressRuleValue{
			HTTP: &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{Path: "/"}}},
		}}}},
	}
}

func withClass(in *snapshot.Ingress, class string) *snapshot.Ingress {
	changed := *in
	changed.Spec.IngressClassName = &class
	return &changed
}

func defaultIngressClass(name, controller string) *snapshot.IngressClass {
	return &snapshot.IngressClass{Name: name, Controller: controller, Default: true}
}

func servedNames(r *compose.Result) string {
	var names []string
	for _, key := range r.ServedObjects[ingress.Kind] {
		names = append(names, key.Name)
	}
	return strings.Join(names, " ")
}

// This test checks which Ingresses without a class headgate serves. That depends on where the Ingress comes from:
//   - An Ingress from a manifest file is served if headgate's IngressClass is the default class. The test calls this Ingress "manifest".
//   - An Ingress from a cluster is served only if headgate has served it before. The API server writes the default class into each new
//     Ingress, so one without a class predates the default class, and may belong to another controller. These are "old" and "older".
//
// If the default class belongs to another controller, headgate serves none of them. The option WatchWithoutClass makes it serve all.
func TestTheDefaultClass(t *testing.T) {
	ours := defaultIngressClass("edge", "headgate.io/ingress")
	theirs := defaultIngressClass("other", "traefik.io/ingress-controller")
	oursYounger := defaultIngressClass("edge2", "headgate.io/ingress")
	oursYounger.Created = time.Unix(1, 0)
	old := snapshot.Key{Namespace: "shop", Name: "old"}
	ingresses := []*snapshot.Ingress{withoutClass("manifest", ""), withoutClass("old", "1"), withoutClass("older", "2")}
	// The name of each case begins with the owner of the default IngressClass: headgate ("ours"), another controller, or none.
	// Each Ingress that is served only because it was served before gets a warning, which asks the user to write a class.
	for name, c := range map[string]struct {
		classes           []*snapshot.IngressClass
		servedBefore      []snapshot.Key      // classless Ingresses that this gateway host served before its restart
		sharedRecord      *snapshot.Classless // classless Ingresses that any gateway host serves; the hosts share this record
		watchWithoutClass bool
		wantServed        string
		wantWarnings      int
		suggestedClass    string // the class that the warnings recommend; the youngest default class wins
	}{
		"ours": {classes: []*snapshot.IngressClass{ours}, wantServed: "manifest"},
		"ours, one served before": {
			classes: []*snapshot.IngressClass{ours}, servedBefore: []snapshot.Key{old}, wantServed: "manifest old", wantWarnings: 1,
			suggestedClass: "edge",
		},
		"ours, one served by another gateway host": {
			classes: []*snapshot.IngressClass{ours}, sharedRecord: &snapshot.Classless{Served: []snapshot.Key{old}}, wantServed: "manifest old",
			wantWarnings: 1, suggestedClass: "edge",
		},
		"two of ours": {
			classes: []*snapshot.IngressClass{ours, oursYounger}, servedBefore: []snapshot.Key{old}, wantServed: "manifest old", wantWarnings: 1,
			suggestedClass: "edge2",
		},
		"somebody else's": {
			classes: []*snapshot.IngressClass{theirs}, servedBefore: []snapshot.Key{old},
			sharedRecord: &snapshot.Classless{Served: []snapshot.Key{old}},
		},
		// Without any IngressClass, the warning suggests headgate's built-in class name.
		"none": {servedBefore: []snapshot.Key{old}, wantServed: "old", wantWarnings: 1, suggestedClass: "headgate"},
		"somebody else's, watchWithoutClass": {
			classes: []*snapshot.IngressClass{theirs}, watchWithoutClass: true, wantServed: "manifest old older",
		},
	} {
		t.Run(name, func(t *testing.T) {
			options := composetest.Defaults()
			source := options.Sources[0].(ingress.Source)
			source.WatchWithoutClass = c.watchWithoutClass
			options.Sources[0] = source
			builder := compose.New(options)
			builder.Restore(compose.PersistentState{Kept: snapshot.Kept{Classless: c.servedBefore}})
			r := builder.Build(&snapshot.Snapshot{Ingresses: ingresses, IngressClasses: c.classes, Classless: c.sharedRecord}, composetest.Now())
			if got := servedNames(r); got != c.wantServed {
				t.Errorf("served %q, want %q", got, c.wantServed)
			}
			warnings := slices.DeleteFunc(slices.Clone(r.Problems), func(p problem.Problem) bool { return p.Reason != problem.ClassMissing })
			if len(warnings) != c.wantWarnings {
				t.Errorf("got the warnings %v, want %d", warnings, c.wantWarnings)
			}
			for _, p := range warnings {
				if !p.Warning || !strings.HasSuffix(p.Message, "write ingressClassName: "+c.suggestedClass) {
					t.Errorf("problem %v does not say what to write", p)
				}
			}
		})
	}
}

// Once headgate has served an Ingress without a class, it keeps serving it until the Ingress names another controller's class. This
// survives restarts, new options, recreating the class or the Ingress, and adding and removing headgate's own class.
func TestClasslessIngressStaysServed(t *testing.T) {
	builder := compose.New(composetest.Defaults())
	old := withoutClass("old", "1")
	builder.Restore(compose.PersistentState{Kept: snapshot.Kept{Classless: []snapshot.Key{old.Key}}})
	allClasses := []*snapshot.IngressClass{
		defaultIngressClass("edge", "headgate.io/ingress"), {Name: "other", Controller: "other"},
	}
	expectServed := func(step, want string, classes []*snapshot.IngressClass, ingresses ...*snapshot.Ingress) {
		t.Helper()
		r := builder.Build(&snapshot.Snapshot{Ingresses: ingresses, IngressClasses: classes}, time.Unix(1, 0))
		if got := servedNames(r); got != want {
			t.Errorf("%s: served %q, want %q", step, got, want)
		}
	}
	restart := func() {
		t.Helper()
		text, err := json.Marshal(builder.PersistentState())
		if err != nil {
			t.Fatal(err)
		}
		var kept compose.PersistentState
		if err := json.Unmarshal(text, &kept); err != nil {
			t.Fatal(err)
		}
		if kept.Classless == nil {
			t.Error("an empty list of classless Ingresses was restored as nil")
		}
		builder = compose.New(composetest.Defaults())
		builder.Restore(kept)
	}
	expectServed("at first", "old", allClasses, old)
	expectServed("the class is gone", "old", nil, old)
	expectServed("the class is back", "old", allClasses, old)
	expectServed("the Ingress is gone", "", allClasses)
	expectServed("the Ingress is back", "old", allClasses, old)
	builder = builder.WithOptions(composetest.Defaults())
	expectServed("other options", "old", allClasses, old)
	restart()
	expectServed("after a restart", "old", allClasses, old)
	expectServed("with our class", "old", allClasses, withClass(old, "edge"))
	restart()
	expectServed("with our class after a restart", "old", allClasses, withClass(old, "edge"))
	expectServed("our class was removed", "old", allClasses, old)
	restart()
	expectServed("our class was removed before a restart", "old", allClasses, old)
	expectServed("with another class", "", allClasses, withClass(old, "other"))
	expectServed("the other class was removed", "", allClasses, old)
	restart()
	expectServed("the other class was removed before a restart", "", allClasses, old)
}
