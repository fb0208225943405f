package changes

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

type journalFixture struct {
	journal *Journal
	log     strings.Builder
	now     time.Time
}

func newJournalFixture() *journalFixture {
	f := &journalFixture{now: time.Unix(1000, 0)}
	f.journal = NewJournal(slog.New(slog.NewTextHandler(&f.log, nil)))
	return f
}

// pass returns the lines of one pass. The Ingress "theirs" belongs to another controller.
func (f *journalFixture) pass(ingresses ...*snapshot.Ingress) string {
	served := map[string][]snapshot.Key{}
	for _, in := range ingresses {
		if in.Name != "theirs" {
			served["Ingress"] = append(served["Ingress"], in.Key)
		}
	}
	f.log.Reset()
	f.journal.Record(f.now, 7, &snapshot.Snapshot{Ingresses: ingresses}, &compose.Result{ServedObjects: served})
	return f.log.String()
}

func ingressBy(manager, name, annotation string) *snapshot.Ingress {
	return &snapshot.Ingress{
		Namespace: "shop", Name: name, LastWrite: snapshot.Write{Manager: manager},
		Annotations: map[string]string{"a": annotation},
	}
}

func TestJournalHasOneLineForEachChangedObject(t *testing.T) {
	f := newJournalFixture()
	withStatus := ingressBy("helm", "a", "1")
	withStatus.ResourceVersion = "2"
	withStatus.StatusAddresses = []networkingv1.IngressLoadBalancerIngress{{IP: "192.0.2.1"}}
	withStatus.Spec.Rules = []networkingv1.IngressRule{}
	for _, step := range []struct {
		name    string
		objects []*snapshot.Ingress
		want    string
	}{
		{"the first load", []*snapshot.Ingress{ingressBy("helm", "a", "1")}, ""},
		{"a new status", []*snapshot.Ingress{withStatus}, ""},
		{"another controller", []*snapshot.Ingress{withStatus, ingressBy("helm", "theirs", "1")}, ""},
		{"an edit", []*snapshot.Ingress{ingressBy("argo", "a", "2")}, "action=change manager=argo kind=Ingress object=shop/a revision=7"},
		{"an edit without a trace", []*snapshot.Ingress{ingressBy("argo", "a", "")}, "action=change kind=Ingress object=shop/a"},
		{"a deletion", nil, "action=remove kind=Ingress object=shop/a"},
		{"a creation", []*snapshot.Ingress{ingressBy("flux", "b", "1")}, "action=add manager=flux kind=Ingress object=shop/b"},
	} {
		got := f.pass(step.objects...)
		if !strings.Contains(got, step.want) || strings.Count(got, "\n") != min(len(step.want), 1) {
			t.Errorf("%s logs %q, want %q", step.name, got, step.want)
		}
	}
}

func TestJournalIsBoundedAcrossPasses(t *testing.T) {
	f := newJournalFixture()
	f.pass()
	var ingresses []*snapshot.Ingress
	lines := ""
	for i := range 3 * journalBurst {
		ingresses = append(ingresses, ingressBy("helm", fmt.Sprintf("web%04d", i), "1"))
		if len(ingresses)%50 == 0 {
			lines += f.pass(ingresses...)
		}
	}
	if strings.Count(lines, `msg="object changed"`) != journalBurst || strings.Count(lines, "omitted=50") != 4 {
		t.Errorf("a bulk change logs:\n%s", lines)
	}
	f.now = f.now.Add(time.Minute)
	if got := f.pass(ingresses[1:]...); !strings.Contains(got, "object=shop/web0000") {
		t.Errorf("a change after the bulk logs %q", got)
	}
}
