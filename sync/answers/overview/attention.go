package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/shell"
	"headgate/sync/api/admin"
	"headgate/sync/telemetry/traffic"
)

const (
	// perKind bounds the items of one topic and severity, so that a thousand broken Ingresses do not hide a certificate.
	perKind = 5
	// A route needs a person with at least this share and number of errors in the window.
	failingShare, failingErrors = 0.05, 5
)

type kind struct {
	severity Severity
	topic    string
}

type agenda struct {
	items  []Attention
	counts map[kind]int
	more   int
}

// add calls describe only if there is room for the item.
func (a *agenda) add(severity Severity, topic string, describe func() (subject, sentence, remedy string)) {
	k := kind{severity, topic}
	if a.counts[k]++; a.counts[k] > perKind {
		a.more++
		return
	}
	subject, sentence, remedy := describe()
	a.items = append(a.items, Attention{severity, topic, subject, admin.OneLine(sentence), admin.OneLine(remedy)})
}

func attention(f Facts) (items []Attention, more int) {
	a := &agenda{items: []Attention{}, counts: map[kind]int{}}
	a.exhausted(f.Status.Resources)
	a.degraded("host", f.hostFaults(), hostAdvice())
	if err := f.Group.Err; err != nil {
		a.add(Critical, "vip", func() (string, string, string) { return "", err.Error(), "systemctl restart headgate-vip" })
	}
	a.clusters(f.Status.Clusters)
	a.degraded("vip", f.Group.Degraded, vipAdvice())
	for _, id := range f.Status.Health.AllDown {
		a.add(Critical, "service", func() (string, string, string) {
			return id, "all pods of " + id + " fail their health check", "headgate backends " + shell.Word(id)
		})
	}
	if f.GroupTraffic != nil {
		f.Traffic = f.GroupTraffic.Traffic
	}
	a.failing(f.Traffic.Failing, f.Closed)
	for _, d := range f.Status.Group.Differences {
		a.add(Warning, "host", func() (string, string, string) { return d.Hosts[0], d.String(), "headgate status  # on both hosts" })
	}
	a.certificates(f.Status)
	a.problems(f.Status.Problems)
	if why := f.Status.Tracing.Error; why != "" {
		a.add(Warning, "host", func() (string, string, string) {
			return "", "traces are not exported: " + why, "headgate.yaml: tracing.endpoint"
		})
	}
	slices.SortStableFunc(a.items, func(x, y Attention) int { return cmp.Compare(x.Severity, y.Severity) })
	return a.items, a.more
}

// hostFaults are the lines of `headgate status` without those that the Group has, too.
func (f Facts) hostFaults() []string {
	s := f.Status
	s.Resources = nil // see exhausted
	s.Clusters = nil  // see clusters
	if p := s.VIPProcess; f.Group.Err != nil {
		s.VIPProcess = nil
	} else if p != nil {
		s.VIPProcess = &admin.Process{Version: p.Version, Error: p.Error}
	}
	return s.Degraded()
}

// advice is for the lines of `headgate status` or `headgate vip status` that contain a phrase. The last one of a list is for all
// others, so that nothing that those commands report is missing here.
type advice struct {
	phrase   string
	severity Severity
	remedy   string
}

func hostAdvice() []advice {
	return []advice{
		{"the proxy does not answer", Critical, "systemctl restart headgate-proxy"},
		{"the VIP process does not answer", Critical, "systemctl restart headgate-vip"},
		{"the stream process does not answer", Critical, "systemctl restart headgate-stream"},
		{"`headgate accept`", Warning, "headgate accept"},
		{"`headgate reach`", Critical, "headgate reach"},
		{"the last sync run failed", Warning, "journalctl -u headgate -n 50"},
		{"too large for the proxy", Warning, "headgate status -o json"},
		{" errors", Warning, "headgate status"},
		{"", Warning, "headgate doctor"},
	}
}

func vipAdvice() []advice {
	return []advice{
		{"has no owner", Critical, "headgate vip status"},
		{"no host announces", Critical, "headgate vip status"},
		{"reaches no router", Critical, "headgate bgp status"},
		{"BGP peer ", Warning, "headgate bgp status"},
		{"'headgate undrain'", Warning, "headgate undrain"},
		{"'headgate reach'", Warning, "headgate reach"},
		{"the proxy of this host", Warning, "headgate status"},
		{"is not there", Warning, "systemctl restart headgate-vip  # on that host"},
		{"its proxy cannot serve", Warning, "headgate doctor  # on that host"},
		{"", Warning, "headgate vip status"},
	}
}

func (a *agenda) degraded(topic string, lines []string, list []advice) {
	for _, line := range lines {
		found := list[slices.IndexFunc(list, func(d advice) bool { return strings.Contains(line, d.phrase) })]
		a.add(found.severity, topic, func() (string, string, string) { return "", line, found.remedy })
	}
}

// clusters lists the problems of the clusters in use. The connection to the home is among the host's faults already.
func (a *agenda) clusters(clusters []admin.Cluster) {
	for _, c := range clusters {
		for _, problem := range c.Problems {
			if c.InUse && (!c.Home || problem != c.Source.Error) {
				a.add(Warning, "host", func() (string, string, string) {
					return c.Name, "cluster " + c.Name + ": " + problem, "headgate clusters"
				})
			}
		}
	}
}

// exhausted lists the resources for whose lack the host rejects traffic.
func (a *agenda) exhausted(resources []admin.Resource) {
	for _, r := range resources {
		if r.State == admin.ResourceExhausted {
			a.add(Critical, "host", func() (string, string, string) { return "", "out of " + r.String(), "headgate status" })
		}
	}
}

func (a *agenda) failing(routes []traffic.RouteFigures, closed func(traffic.RouteKey) string) {
	for _, r := range routes {
		// Any client can cause errors that belong to no route, such as 505.
		if r.Service == "" || r.ErrorShare < failingShare || r.ErrorShare*float64(r.Requests)+0.5 < failingErrors {
			continue
		}
		a.add(Critical, "route", func() (string, string, string) {
			if why := closed(r.RouteKey); why != "" {
				return r.Host, fmt.Sprintf("%.0f%% of the requests for %s to %s %s end with a status of 500 or above, and %s",
					100*r.ErrorShare, cmp.Or(r.Host, "any host"), r.Kind, r.Object, why), "headgate status"
			}
			namespace, _, _ := strings.Cut(r.Object, "/")
			namespace, service := model.Source{Namespace: namespace, Service: r.Service}.ServiceName()
			return r.Host, fmt.Sprintf("%.0f%% of the requests for %s to the Service %s/%s end with a status of 500 or above",
				100*r.ErrorShare, cmp.Or(r.Host, "any host"), namespace, service), "headgate backends " + shell.Word(namespace+"/"+service+"/"+r.Port)
		})
	}
}

func (a *agenda) certificates(s admin.Status) {
	var due []admin.Certificate
	for _, c := range s.Certificates {
		if c.ExpiresSoon(s.Time) && !c.NotAfter.IsZero() && strings.Contains(c.ID, "/") { // the generated one has no Secret
			due = append(due, c)
		}
	}
	slices.SortStableFunc(due, func(x, y admin.Certificate) int { return x.NotAfter.Compare(y.NotAfter) })
	for _, c := range due {
		severity := Warning
		verb := "expires"
		if c.NotAfter.Before(s.Time) {
			severity = Critical
			verb = "expired"
		}
		a.add(severity, "certificate", func() (string, string, string) {
			namespace, name, _ := strings.Cut(c.ID, "/")
			// For manifests: the two lines of the Secret's data.
			remedy := `printf '  tls.crt: %s\n  tls.key: %s\n' "$(base64 -w0 tls.crt)" "$(base64 -w0 tls.key)"  # put these under data of the Secret`
			if namespace == claim.IssuedNamespace {
				remedy = "headgate certificates" // it says why the certificate is not renewed
			} else if s.Source.Kind == "cluster" {
				remedy = fmt.Sprintf("kubectl -n %s create secret tls %s --cert=tls.crt --key=tls.key --dry-run=client -o yaml | kubectl apply -f -",
					shell.Word(namespace), shell.Word(name))
			}
			return c.ID, fmt.Sprintf("the certificate %s %s on %s", c.ID, verb, c.NotAfter.UTC().Format("2006-01-02 15:04 UTC")), remedy
		})
	}
}

func (a *agenda) problems(list []admin.Problem) {
	for i := range list {
		p := &list[i]
		severity := Critical
		if p.Warning {
			severity = Warning
		}
		a.add(severity, "route", func() (string, string, string) {
			return strings.TrimPrefix(p.Namespace+"/"+p.Name, "/"), p.Object() + ": " + p.Message, whereToEdit(p)
		})
	}
}

func whereToEdit(p *admin.Problem) string {
	if p.Origin != "" {
		return strings.TrimSuffix(p.Origin+": "+p.Field, ": ")
	}
	if p.Name == "" {
		return "headgate doctor"
	}
	command := "kubectl edit " + shell.Word(strings.ToLower(p.Kind)+"/"+p.Name)
	if p.Namespace != "" {
		command += " -n " + shell.Word(p.Namespace)
	}
	return command
}
