// Package ingressnginx turns an installation of ingress-nginx into headgate.yaml, the roles for it, and a report on what the move
// changes. Its verdicts come from the build that the daemon runs. It reads neither files nor a cluster, and copies no value of a
// Secret, annotation or ConfigMap that could hold a credential.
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

// Options are the choices of the person who migrates.
type Options struct {
	// Controller is [kind/]namespace/name of a Deployment or DaemonSet. With "", all controllers are migrated.
	Controller string
	// ClassAddresses holds CLASS=ADDRESS for the classes that several controllers become.
	ClassAddresses []string
	// Set holds key=value for headgate.yaml, with lists separated by commas. It wins over what is derived.
	Set []string
	// Accepted are the differences that the person has found harmless.
	Accepted report.Accepted
	// Difference returns what the compatibility page says of an annotation, and whether ingress-nginx has it.
	Difference func(annotation string) (string, bool)
	// Now is the time at which certificates are judged.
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

// Report is the result of Migrate. Findings and Ingresses begin with what needs a person most.
type Report struct {
	Controller Controller `json:"controller"`
	// Controllers is set if there are several. Controller is then the one whose ConfigMap all classes share.
	Controllers []Controller        `json:"controllers,omitempty"`
	Summary     report.Summary      `json:"summary"`
	Findings    []Finding           `json:"findings"`
	Ingresses   []Ingress           `json:"ingresses"`
	Annotations []report.Annotation `json:"annotations"`
	Settings    []report.Setting    `json:"settings"`
	Plan        []Step              `json:"plan"`
	WayBack     []Step              `json:"wayBack"`

	// Config is the content of headgate.yaml, and Roles that of rbac.yaml.
	Config, Roles []byte `json:"-"`
}

// Ready reports whether nothing needs a person.
func (r *Report) Ready() bool {
	return report.Decisions(r.Findings)+r.Summary.Different+r.Summary.NotServed == 0
}

// migration is one call of Migrate.
type migration struct {
	Options
	in    *Input
	all   *snapshot.Snapshot
	old   *controller
	front front
	// class is the controller's entry of ingressClasses if it is one of several, and otherwise nil.
	class *config.IngressClass
	// built is what headgate would serve.
	built *compose.Result
	// file is what headgate.yaml says, and effective the same with the ConfigMap of ingress-nginx under it.
	file      settings.File
	effective config.Config
	// name is that of headgate's ServiceAccount.
	name   string
	report Report
}

// Migrate fails if the input holds no controller that fits the options, or if these are wrong. Several controllers become several classes.
func Migrate(in *Input, o Options) (*Report, error) {
	controllers, err := in.choose(o.Controller)
	switch {
	case err != nil:
		return nil, err
	case len(controllers) > 1:
		return migrateGroup(in, controllers, o)
	case len(o.ClassAddresses) > 0:
		return nil, errors.New("--class-address is for several controllers; for one, give --set vip.addresses=ADDRESS")
	}
	m := newMigration(in, in.snapshot(), controllers[0], o)
	if err := m.configure(); err != nil {
		return nil, err
	}
	m.review()
	m.plan()
	return m.finish()
}

func newMigration(in *Input, all *snapshot.Snapshot, old *controller, o Options) *migration {
	m := &migration{Options: o, in: in, all: all, old: old, file: settings.New(), name: "headgate"}
	m.report = Report{Findings: slices.Clone(in.findings), Ingresses: []Ingress{}, Annotations: []report.Annotation{}}
	m.assumeClass()
	m.front = m.findFront()
	return m
}

// review compares the controller with what headgate.yaml would serve.
func (m *migration) review() {
	m.reviewFlags()
	m.reviewPod()
	m.in.policies.SetEdgeHosts(m.file.Gossip.Peers)
	m.judge()
	m.reviewFront()
}

// finish adds the files to the report.
func (m *migration) finish() (_ *Report, err error) {
	if m.report.Config, err = m.configText(); err != nil {
		return nil, err
	}
	m.report.Roles = m.roles()
	m.report.Controller = m.describeController()
	m.Accepted.Apply(m.report.Findings)
	m.report.Findings = report.Sorted(append(append([]Finding{}, m.report.Findings...), m.Accepted.Unmet()...))
	return m.in.withVariables(&m.report)
}

func (m *migration) describeController() Controller {
	c := Controller{
		Kind: m.old.kind, Namespace: m.old.Namespace, Name: m.old.Name, Version: m.old.version, Class: m.old.class(),
		Service: m.front.name(), Addresses: m.front.addresses,
	}
	if m.class != nil {
		c.Class = m.class.Name
	}
	return c
}

// say adds a finding on the installation.
func (m *migration) say(level Level, subject, message string, lines ...string) {
	m.report.Findings = append(m.report.Findings, Finding{Level: level, Subject: subject, Message: message, Lines: lines})
}

// roles allow writing the status already, so that no later step needs other ones.
func (m *migration) roles() []byte {
	options := rbac.From(m.file.Config)
	options.Status = true
	options.Account.Name = m.name
	command := "headgate rbac --config headgate.yaml --set status.enabled=true"
	if m.name != "headgate" {
		command += fmt.Sprintf(" --service-account %s/%s", options.Account.Namespace, m.name)
	}
	return rbac.YAML(options, command)
}
