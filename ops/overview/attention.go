package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/internal/health"
	"headgate/internal/shell"
	"headgate/ops/symptoms"
)

// maxItemsPerCategory limits the attention list, so that a thousand broken Ingresses do not hide an expiring certificate.
const maxItemsPerCategory = 5

// category groups attention items for maxItemsPerCategory. For example, all warnings with the topic "certificate" are one category.
type category struct {
	severity Severity
	topic    string
}

// attentionList collects the issues that the dashboard and `headgate top` show as needing an operator's attention.
type attentionList struct {
	items   []Attention
	counts  map[category]int
	omitted int // the number of items that exceeded maxItemsPerCategory
}

// reserveSlot reports whether the list has room for one more item of a category. If not, it counts the item as omitted.
func (list *attentionList) reserveSlot(severity Severity, topic string) bool {
	key := category{severity, topic}
	list.counts[key]++
	if list.counts[key] > maxItemsPerCategory {
		list.omitted++
		return false
	}
	return true
}

// add lists an item about a single object. It calls describe only if there is room for the item.
func (list *attentionList) add(severity Severity, topic string, describe func() (subject, sentence, remedy string)) {
	if list.reserveSlot(severity, topic) {
		subject, sentence, remedy := describe()
		list.items = append(list.items, Attention{
			Severity: severity, Topic: topic, Subject: subject, Sentence: admin.OneLine(sentence), Remedy: admin.OneLine(remedy),
		})
	}
}

// listAttentionItems returns the host's health conditions, the expiring certificates and the problems of Kubernetes objects, with
// critical items first.
func listAttentionItems(f Facts) (items []Attention, omitted int) {
	a := &attentionList{items: []Attention{}, counts: map[category]int{}}
	for _, c := range f.conditions() {
		topic := string(c.Topic)
		if a.reserveSlot(c.Severity, topic) {
			a.items = append(a.items, Attention{
				Severity: c.Severity, Topic: topic, Subject: c.Subject, Code: c.Code,
				Sentence: admin.OneLine(c.Message), Remedy: admin.OneLine(c.Remedy),
			})
		}
	}
	a.addExpiringCertificates(f.Status)
	a.addProblems(f.Status.Problems)
	// Severities are strings, and "critical" sorts before "warning".
	slices.SortStableFunc(a.items, func(x, y Attention) int { return cmp.Compare(x.Severity, y.Severity) })
	return a.items, a.omitted
}

// conditions returns the host's health conditions. It recomputes those about failing routes from the traffic that the overview shows. That
// may be the traffic of all hosts of the group, while f.Status covers only this host.
func (f Facts) conditions() health.List {
	shownTraffic := f.Traffic
	if f.GroupTraffic != nil {
		shownTraffic = f.GroupTraffic.Traffic
	}
	otherConditions := f.Status.AllConditions().Without(health.RouteFailing)
	failingRoutes := symptoms.FailingRoutes(shownTraffic.Failing, shownTraffic.Failures, f.RejectionReason)
	return append(otherConditions, failingRoutes...)
}

func (list *attentionList) addExpiringCertificates(status admin.Status) {
	var expiring []admin.Certificate
	for _, cert := range status.Certificates {
		isFromSecret := strings.Contains(cert.ID, "/") // "namespace/name"; the ID of the generated default certificate has no slash
		if cert.ExpiresSoon(status.Time) && !cert.NotAfter.IsZero() && isFromSecret {
			expiring = append(expiring, cert)
		}
	}
	slices.SortStableFunc(expiring, func(x, y admin.Certificate) int { return x.NotAfter.Compare(y.NotAfter) })
	for _, cert := range expiring {
		severity := Warning
		verb := "expires"
		if cert.NotAfter.Before(status.Time) {
			severity = Critical
			verb = "expired"
		}
		list.add(severity, "certificate", func() (string, string, string) {
			namespace, name, _ := strings.Cut(cert.ID, "/")
			// The remedy depends on where the Secret comes from. This one is for a manifest file, and prints the two lines to paste into it.
			remedy := `printf '  tls.crt: %s\n  tls.key: %s\n' "$(base64 -w0 tls.crt)" "$(base64 -w0 tls.key)"  # put these under data of the Secret`
			if namespace == claim.IssuedNamespace {
				remedy = "headgate certificates" // the certificate comes from ACME, and this command shows why it was not renewed
			} else if status.Source.Kind == "cluster" {
				remedy = fmt.Sprintf("kubectl -n %s create secret tls %s --cert=tls.crt --key=tls.key --dry-run=client -o yaml | kubectl apply -f -",
					shell.Quote(namespace), shell.Quote(name))
			}
			return cert.ID, fmt.Sprintf("the certificate %s %s on %s", cert.ID, verb, cert.NotAfter.UTC().Format("2006-01-02 15:04 UTC")), remedy
		})
	}
}

func (list *attentionList) addProblems(problems []admin.Problem) {
	for i := range problems {
		p := &problems[i]
		severity := Critical
		if p.Warning {
			severity = Warning
		}
		list.add(severity, "route", func() (string, string, string) {
			subject := strings.TrimPrefix(p.Namespace+"/"+p.Name, "/") // a cluster-scoped object has no namespace
			return subject, p.Object() + ": " + p.Message, whereToEdit(p)
		})
	}
}

// whereToEdit returns the remedy for a problem: the position in the manifest file, or a command.
func whereToEdit(p *admin.Problem) string {
	if p.Origin != "" {
		return strings.TrimSuffix(p.Origin+": "+p.Field, ": ") // such as "blog.yaml:12: spec.rules[0].host"; Field may be empty
	}
	if p.Name == "" {
		return "headgate doctor"
	}
	command := "kubectl edit " + shell.Quote(strings.ToLower(p.Kind)+"/"+p.Name)
	if p.Namespace != "" {
		command += " -n " + shell.Quote(p.Namespace)
	}
	return command
}
