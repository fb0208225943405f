// Package ingressnginx converts an installation of ingress-nginx into headgate.yaml, the RBAC roles that headgate needs, and a report
// on the changes in behaviour. To predict how each Ingress will be served, it runs the same code as the headgate daemon. The caller
// supplies the objects: the package reads neither files nor a cluster. It never copies a value that could hold a credential from a
// Secret, annotation or ConfigMap.
package ingressnginx

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/migrate/report"
	"headgate/migrate/settings"
	"headgate/sync/source/rbac"
)

// Options holds the user's choices for a migration.
type Options struct {
	// Controller is [kind/]namespace/name of a Deployment or DaemonSet. With "", all controllers are migrated.
	Controller string
	// ClassAddresses holds CLASS=ADDRESS pairs. It applies if there are several controllers, each of which becomes an ingress class.
	ClassAddresses []string
	// Overrides holds key=value pairs for headgate.yaml, with lists separated by commas. They override the derived values.
	Overrides []string
	// Accepted lists the differences that the user has declared harmless.
	Accepted report.Accepted
	// CompatibilityNote returns the manual's compatibility note for an annotation, and whether ingress-nginx knows that annotation.
	CompatibilityNote func(annotation string) (string, bool)
	// Now is the time at which the validity of certificates is checked.
	Now time.Time
}

// Controller describes the installation that is replaced.
type Controller struct {
	Kind      string   `json:"kind"`
	Namespace string   `json:"namespace"`
	Name      string   `json:"name"`
	Version   string   `json:"version,omitempty"`
	Class     string   `json:"class"`
	Service   string   `json:"service,omitempty"`
	Addresses []string `json:"addresses,omitempty"`
}

// Report is the result of Migrate. Findings and Ingresses are sorted with the most serious entries first. Plan lists the migration
// steps, and Rollback lists the steps of a rollback.
type Report struct {
	Controller Controller `json:"controller"`
	// Controllers is set only if several controllers are migrated. Controller is then the one whose ConfigMap all classes share.
	Controllers []Controller        `json:"controllers,omitempty"`
	Summary     report.Summary      `json:"summary"`
	Findings    []Finding           `json:"findings"`
	Ingresses   []Ingress           `json:"ingresses"`
	Annotations []report.Annotation `json:"annotations"`
	Settings    []report.Setting    `json:"settings"`
	Plan        []Step              `json:"plan"`
	Rollback    []Step              `json:"wayBack"`

	// These are the contents of headgate.yaml and rbac.yaml.
	Config, RBACYAML []byte `json:"-"`
}

func (r *Report) Ready() bool {
	return report.CountActionable(r.Findings)+r.Summary.Different+r.Summary.NotServed == 0
}

type migration struct {
	Options
	input      *Input
	objects    *snapshot.Snapshot // the input in the form that the daemon works with
	controller *controller        // the ingress-nginx controller that is replaced
	exposure   exposure           // how clients reach that controller today
	// class is the controller's entry of ingressClasses in headgate.yaml. It is nil unless several controllers are migrated together.
	class *config.IngressClass
	// built holds the routes and problems that headgate would compute from the objects.
	built *compose.Result
	file  settings.File
	// effective is the configuration that headgate would run with: the ingress-nginx ConfigMap, overridden by headgate.yaml.
	effective   config.Config
	accountName string
	report      Report
	blocksAll   bool // block.cidrs rejects all clients
}

// Migrate converts the selected controllers and returns the report. If there are several controllers, each becomes an ingress class.
// It returns an error if the options are invalid or match no controller in the input.
func Migrate(in *Input, options Options) (*Report, error) {
	controllers, err := in.selectControllers(options.Controller)
	switch {
	case err != nil:
		return nil, err
	case len(controllers) > 1:
		return migrateGroup(in, controllers, options)
	case len(options.ClassAddresses) > 0:
		return nil, errors.New("--class-address is for several controllers; for one, give --set vip.addresses=ADDRESS")
	}
	m := newMigration(in, in.snapshot(), controllers[0], options)
	if err := m.configure(); err != nil {
		return nil, err
	}
	m.review()
	m.buildPlan()
	return m.finish()
}

func newMigration(in *Input, objects *snapshot.Snapshot, oldController *controller, options Options) *migration {
	m := &migration{Options: options, input: in, objects: objects, controller: oldController, file: settings.New(), accountName: "headgate"}
	m.report = Report{Findings: slices.Clone(in.findings), Ingresses: []Ingress{}, Annotations: []report.Annotation{}}
	m.addIngressClassIfMissing()
	m.exposure = m.findExposure()
	return m
}

func (m *migration) review() {
	m.reviewFlags()
	m.reviewPod()
	m.input.networkPolicies.SetEdgeHosts(m.file.Gossip.Peers)
	m.evaluateIngresses()
	m.reviewExposure()
	m.reviewSharedAddress()
	m.reviewDNS()
	m.reviewMentions()
}

func (m *migration) finish() (_ *Report, err error) {
	if m.report.Config, err = m.renderConfig(); err != nil {
		return nil, err
	}
	m.report.RBACYAML = m.renderRoles()
	m.report.Controller = m.describeController()
	m.Accepted.Apply(m.report.Findings)
	findings := append([]Finding{}, m.report.Findings...) // never nil, so that the JSON has an array
	findings = append(findings, m.Accepted.Unmatched()...)
	findings = append(findings, m.file.NotesOnDefaults()...)
	m.report.Findings = report.Sorted(findings)
	return m.input.restoreVariables(&m.report)
}

func (m *migration) describeController() Controller {
	c := Controller{
		Kind: m.controller.kind, Namespace: m.controller.Namespace, Name: m.controller.Name, Version: m.controller.version,
		Class:   m.controller.ingressClassFlag(),
		Service: m.exposure.name(), Addresses: m.exposure.addresses,
	}
	if m.class != nil {
		c.Class = m.class.Name
	}
	return c
}

func (m *migration) addFinding(level Level, subject, message string, lines ...string) {
	m.report.Findings = append(m.report.Findings, Finding{Level: level, Subject: subject, Message: message, Lines: lines})
}

// The roles allow status updates from the start, so that the user need not change them when a later step turns status updates on.
func (m *migration) renderRoles() []byte {
	options := rbac.From(m.file.Config)
	options.WritesStatus = true
	options.Account.Name = m.accountName
	return rbac.YAML(options, "headgate rbac "+m.roleFlags())
}

func (m *migration) roleFlags() string {
	flags := "--config headgate.yaml --set status.enabled=true"
	if m.accountName != "headgate" {
		flags += fmt.Sprintf(" --service-account %s/%s", rbac.From(m.file.Config).Account.Namespace, m.accountName)
	}
	return flags
}
