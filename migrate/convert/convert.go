// Package convert is the top level of `headgate migrate`, which converts the objects of another gateway product, such as Traefik. It
// runs the converters of migrate/framework, validates their output with the daemon's own build, and produces the files and the report.
// The caller does all I/O.
//
// The report gives each route a verdict: Alike (it behaves as before), Different, NotServed, or Closed (it rejects all requests,
// because its access control could not be converted). A finding is one remark in the report, and has one of the same four levels.
package convert

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/migrate/settings"
	"headgate/sync/assemble/routing"
	"headgate/sync/source/rbac"
)

// Options are the command-line options of a migration.
type Options struct {
	Products []framework.Product
	// Gateway names the Gateway to create for routes that had none. By default it is in headgate-system, and named after the product.
	Gateway      snapshot.Key
	GatewayClass string
	// Set holds key=value pairs for headgate.yaml. They override the derived settings.
	Set []string
	// TakeOver gives the converted objects the addresses of the originals, and lets external-dns publish them.
	TakeOver bool
	// WithSecrets allows the values of Secrets in the output.
	WithSecrets bool
	// Accepted lists the findings that the user has reviewed and accepted with --accept.
	Accepted report.Accepted
	// InPlace, if not nil, serves the existing objects without copying them, wherever that preserves their behaviour.
	InPlace *framework.InPlace
	// Restore puts template variables back into the output, after the caller has replaced them with placeholders to parse the input.
	// It is nil if the input has no such variables.
	Restore *strings.Replacer
	// Now is the time at which certificates must be valid.
	Now time.Time
}

// Report is the result of Run. Findings and Routes are sorted with the most serious first.
type Report struct {
	Products []string       `json:"products"`
	Summary  report.Summary `json:"summary"`
	// AlikePercent is the percentage of routes that behave as before, rounded down.
	AlikePercent int              `json:"servedWhole"`
	Findings     []report.Finding `json:"findings"`
	Routes       []report.Route   `json:"routes"`
	Settings     []report.Setting `json:"settings"` // the keys of headgate.yaml, with their origins
	Plan         []report.Step    `json:"plan"`
	Rollback     []report.Step    `json:"wayBack"` // the steps to roll back

	// These are the contents of objects.yaml, secrets.yaml, headgate.yaml and rbac.yaml. Secrets is empty without Options.WithSecrets.
	Objects, Secrets, Config, Roles []byte `json:"-"`
	// Services holds the changes that the plan makes to existing Services.
	Services map[snapshot.Key]*framework.ServiceChange `json:"-"`
}

func (r *Report) Ready() bool {
	return report.CountActionable(r.Findings) == 0 && r.Summary.Alike == r.Summary.Total()
}

func (r *Report) Page() *report.Page {
	s := r.Summary
	noun := "routes"
	if s.Total() == 1 {
		noun = "route"
	}
	counts := fmt.Sprintf("%d closed, %d not served, %d different, %d alike", s.Closed, s.NotServed, s.Different, s.Alike)
	if s.Others > 0 {
		counts += fmt.Sprintf("; %d more belong to other controllers", s.Others)
	}
	headline := fmt.Sprintf("%d of %d %s fully converted", s.Alike, s.Total(), noun)
	return &report.Page{
		From: strings.Join(r.Products, ", "), Installation: headline, Title: headline, Noun: "Routes", Counts: counts,
		Summary: s, Findings: r.Findings, Routes: r.Routes, Settings: r.Settings, Plan: r.Plan, Rollback: r.Rollback,
	}
}

type migration struct {
	Options
	*framework.Result
	in              *framework.Input
	configFile      settings.File
	patchedServices []framework.Map // the input's Services with the planned changes applied
	report          Report
	// parentRefs is indexed by the parent. It is nil until a listener is rejected.
	parentRefs map[snapshot.Key][]parentRef
	// isReported has the subject and the message of each general finding.
	isReported map[[2]string]bool
}

// Run performs a migration. It fails if the input contains none of the products, or if the options are invalid.
func Run(ctx context.Context, in *framework.Input, o Options) (*Report, error) {
	o.GatewayClass = cmp.Or(o.GatewayClass, "headgate")
	o.Gateway.Namespace = cmp.Or(o.Gateway.Namespace, "headgate-system")
	m := &migration{Options: o, in: in, configFile: settings.New(), isReported: map[[2]string]bool{}}
	if err := m.initConfigFile(); err != nil {
		return nil, err
	}
	m.Result = framework.Convert(in, o.Products, m.converterOptions(o))
	for _, f := range m.Findings {
		m.isReported[[2]string{f.Subject, f.Message}] = true
	}
	m.reportUnconvertedRoutes()
	if len(m.Result.Products) == 0 {
		return nil, m.noProductError()
	}
	if err := m.writeAdoption(); err != nil {
		return nil, err
	}
	m.report.Settings = m.configFile.Finish()
	m.patchedServices = m.patchServices()
	m.validateOutput(ctx)
	m.writePlan()
	m.summarize()
	return m.renderOutput()
}

func (m *migration) initConfigFile() error {
	m.configFile.SetIfValid("kubeconfig",
		"the file in which 'headgate init' stores this edge host's credentials for the cluster", "/etc/headgate/kubeconfig")
	whyStatus := "headgate writes a status only to the new objects, because only they have its class"
	if m.InPlace != nil {
		whyStatus = "headgate writes no status for a class or a Gateway that has shadow: true"
	}
	m.configFile.SetIfValid("status.enabled", whyStatus, "true")
	return m.configFile.Override(m.Set)
}

func (m *migration) converterOptions(o Options) framework.Options {
	buildOptions := routing.BuildOptions(m.configFile.Config)
	return framework.Options{
		Gateway: o.Gateway, GatewayClass: o.GatewayClass, TakeOver: o.TakeOver, WithSecrets: o.WithSecrets,
		Accepted: o.Accepted, InPlace: o.InPlace,

		OwnNamespace: m.configFile.Status.LeaseNamespace,
		Controller:   cmp.Or(m.configFile.ControllerNames...),
		IngressClass: m.configFile.IngressClass,
		Members:      m.configFile.Gossip.Peers,
		Listeners:    buildOptions.Listeners,
		HostPorts:    buildOptions.HostPorts,

		Set: m.setUnlessOverridden,
	}
}

// A value from --set wins, which counts as success. The result is false if the converter's value is invalid.
func (m *migration) setUnlessOverridden(key, origin string, values ...string) bool {
	setByUser := slices.ContainsFunc(m.Set, func(pair string) bool { return strings.HasPrefix(pair, key+"=") })
	if setByUser {
		return true
	}
	return m.configFile.SetIfValid(key, origin, values...)
}

func (m *migration) addGeneralFinding(level report.Level, subject, format string, args ...any) {
	f := report.Finding{Level: level, Subject: subject, Message: fmt.Sprintf(format, args...)}
	if key := [2]string{f.Subject, f.Message}; !m.isReported[key] {
		m.isReported[key] = true
		m.Findings = append(m.Findings, f)
	}
}

// reportUnconvertedRoutes adds findings about the routes that this migration does not convert: Ingresses of ingress-nginx, and Ingresses
// whose hosts conflict with converted routes.
func (m *migration) reportUnconvertedRoutes() {
	belongsToIngressNginx := func(o *framework.Object) bool {
		if o.Kind != "Ingress" {
			return false
		}
		return framework.ClassOf(o) == "nginx" || len(o.Annotations("nginx.ingress.kubernetes.io/")) > 0
	}
	if !m.ProductServesIngressNginx && slices.ContainsFunc(m.OfOtherControllers, belongsToIngressNginx) {
		m.addGeneralFinding(report.Alike,
			"ingress-nginx", "headgate serves the Ingresses of ingress-nginx without conversion; run 'headgate migrate ingress-nginx' to check them")
	}
	m.reportHostConflicts()
}

func (m *migration) reportHostConflicts() {
	gatewaysHaveOwnAddresses := m.PoolReason != ""
	if gatewaysHaveOwnAddresses {
		return
	}
	convertedHosts := map[string]bool{}
	for _, v := range m.Verdicts {
		for _, host := range v.Hosts {
			convertedHosts[host] = true
		}
	}
	for _, o := range m.OfOtherControllers {
		for _, rule := range o.Get("spec.rules").Items() {
			host, _ := rule.Get("host").Peek().(string)
			// headgate serves the Ingresses of its own class, and may serve those of the class "nginx".
			servedClasses := []string{"nginx", m.configFile.IngressClass}
			if convertedHosts[host] && slices.Contains(servedClasses, framework.ClassOf(o)) {
				m.addGeneralFinding(report.Different, o.String(),
					"a converted route has the same host %s, and one address can serve only one of the two; give the Gateway its own address", host)
			}
		}
	}
}

func (m *migration) noProductError() error {
	var names []string
	for _, p := range m.Options.Products {
		names = append(names, p.Name)
	}
	text := "found no product to convert in the input; looked for " + strings.Join(names, ", ")
	if m.hasGatewayAPIObjects() {
		text += "\nstandard Gateway API routes need no conversion: set gatewayClassName of their Gateway to " + m.GatewayClass +
			", and check the manifests with 'headgate lint'"
	}
	// The findings may explain why nothing was recognized.
	all := slices.Concat(m.in.Findings, m.Findings)
	for _, f := range all[:min(len(all), 5)] {
		text += "\n" + report.Printable(f.Subject+": "+f.Message)
	}
	return errors.New(text)
}

func (m *migration) hasGatewayAPIObjects() bool {
	isStandard := func(o *framework.Object) bool { return o.Group == snapshot.GatewayGroup }
	return slices.ContainsFunc(append(framework.RouteKinds(), "Gateway"), func(kind string) bool {
		return slices.ContainsFunc(m.in.Objects(kind), isStandard)
	})
}

func (m *migration) summarize() {
	r := &m.report
	for _, p := range m.Result.Products {
		r.Products = append(r.Products, p.Name)
	}
	r.Routes = []report.Route{}
	byName := func(a, b *framework.Object) int { return cmp.Compare(a.String(), b.String()) }
	for _, source := range slices.SortedFunc(maps.Keys(m.Verdicts), byName) {
		v := m.Verdicts[source]
		if isRealRoute := !m.Uncounted[source]; isRealRoute {
			r.Routes = append(r.Routes, *v)
			continue
		}
		// Another kind of input object can have a verdict too, such as a Deployment whose options configure a redirect. Leave it out of the list
		// of routes, and turn its findings into general findings.
		for _, f := range v.Findings {
			subject := strings.TrimSuffix(source.String()+", "+f.Subject, ", ")
			m.addGeneralFinding(f.Level, subject, "%s", f.Message)
		}
	}
	// The user can accept reviewed findings by their IDs, with --accept. That may change a route's verdict, so apply it before the routes are
	// counted.
	m.Accepted.ApplyToRoutes(r.Routes)
	r.Summary = report.Summarize(r.Routes)
	r.AlikePercent = 100 * r.Summary.Alike / max(1, r.Summary.Total())
	r.Summary.Others = len(m.OfOtherControllers)
	r.Findings = append([]report.Finding{}, m.in.Findings...) // never nil, so that the JSON has a list
	r.Findings = append(r.Findings, m.Findings...)
	r.Findings = append(r.Findings, m.configFile.NotesOnDefaults()...)
	m.Accepted.Apply(r.Findings)
	r.Findings = report.Sorted(append(r.Findings, m.Accepted.Unmatched()...))
}

// All output passes through here, so that Secret values are redacted, and template variables are restored.
func (m *migration) renderOutput() (*Report, error) {
	redactor := m.in.Redactor()
	restore := cmp.Or(m.Restore, strings.NewReplacer()).Replace
	sanitize := func(text string) string { return restore(redactor.Replace(text)) }
	// Convert the report to generic JSON and back, in order to sanitize every string in it.
	var generic any
	out := &Report{Services: m.Services}
	if err := json.Unmarshal([]byte(report.CompactJSON(m.report)), &generic); err != nil {
		return nil, fmt.Errorf("write the report: %w", err)
	}
	sanitizedJSON := report.CompactJSON(mapStrings(generic, sanitize))
	if err := json.Unmarshal([]byte(sanitizedJSON), out); err != nil {
		return nil, fmt.Errorf("write the report: %w", err)
	}
	config, err := m.configFile.Text("'headgate migrate' for " + strings.Join(out.Products, ", "))
	if err != nil {
		return nil, err
	}
	out.Config = []byte(sanitize(string(config)))
	out.Roles = m.rbacManifest()
	if m.PoolReason != "" { // the Gateways need an address pool, which only the user can fill in
		out.Config = append(out.Config, "\n# Each Gateway needs an address of its own, and is not served without one:\n"+
			"# loadBalancer: {pools: [{name: "+framework.Pool+", addresses: [192.0.2.20-192.0.2.29]}]}\n"...)
	}
	out.Objects, err = encodeManifests(m.Manifests, sanitize)
	if err != nil || !m.WithSecrets {
		return out, err
	}
	out.Secrets, err = encodeManifests(m.secretManifests(), restore) // secrets.yaml must not be redacted
	return out, err
}

func (m *migration) secretManifests() (all []*framework.Manifest) {
	for _, s := range m.Secrets {
		if manifest := s.Manifest(m.in); manifest != nil {
			all = append(all, manifest)
		}
	}
	return all
}

func (m *migration) rbacManifest() []byte {
	options, flags := m.neededRoles()
	return rbac.YAML(options, "headgate rbac "+flags)
}

func (m *migration) neededRoles() (options rbac.Options, flags string) {
	options = rbac.From(m.configFile.Config)
	if !m.usesGatewayAPI() {
		return options, "--config headgate.yaml"
	}
	flags = "--config headgate.yaml --gateway-api"
	options.GatewayAPI = true
	isGatewayWithInfrastructure := func(o *framework.Manifest) bool {
		spec, _ := o.Body["spec"].(framework.Map)
		return o.Kind == "Gateway" && spec["infrastructure"] != nil
	}
	if slices.ContainsFunc(m.Manifests, isGatewayWithInfrastructure) {
		options.GatewayServices = true // headgate creates a Service for such a Gateway.
		flags += " --gateway-services"
	}
	return options, flags
}
