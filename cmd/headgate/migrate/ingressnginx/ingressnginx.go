// Package ingressnginx turns an installation of ingress-nginx into headgate.yaml, the roles for it, and a report on what the move
// changes. Its verdicts come from the build that the daemon runs. It reads neither files nor a cluster, and copies no value of a
// Secret, annotation or ConfigMap that could hold a credential.
package ingressnginx

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"headgate/gateway/snapshot"
	"headgate/sync/config"
	"headgate/sync/source/rbac"
)

// Options are the choices of the person who migrates.
type Options struct {
	// Controller is [kind/]namespace/name of a Deployment or DaemonSet. It may be "" if there is only one.
	Controller string
	// Set holds key=value for headgate.yaml, with lists separated by commas. It wins over what is derived.
	Set []string
	// Difference returns what the compatibility page says of an annotation, and whether ingress-nginx has it.
	Difference func(annotation string) (string, bool)
	// Now is the time at which certificates are judged.
	Now time.Time
}

// Level says how much a finding matters. As the verdict on an Ingress, it is that of its worst finding.
type Level string

// The levels. Alike marks a finding that needs no action. NotServed also stands for an Ingress that loses only some of its paths.
const (
	Alike     Level = "alike"
	Different Level = "different"
	NotServed Level = "notServed"
)

// worseFirst orders levels by how much they need a person.
func worseFirst(a, b Level) int {
	order := []Level{NotServed, Different, Alike}
	return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
}

// Finding is one thing to know before the move.
type Finding struct {
	Level Level `json:"level"`
	// Subject is the flag or object that it is about, if that is not the Ingress that lists it.
	Subject string `json:"subject,omitempty"`
	Message string `json:"message"`
	// Lines are shell commands that deal with it.
	Lines []string `json:"lines,omitempty"`
}

// Ingress is the verdict on one Ingress.
type Ingress struct {
	Namespace string    `json:"namespace"`
	Name      string    `json:"name"`
	Origin    string    `json:"origin,omitempty"`
	Hosts     []string  `json:"hosts,omitempty"`
	Verdict   Level     `json:"verdict"`
	Findings  []Finding `json:"findings,omitempty"`
}

// Summary counts the verdicts. Others are the Ingresses that neither the controller nor headgate would serve.
type Summary struct {
	Alike     int `json:"alike"`
	Different int `json:"different"`
	NotServed int `json:"notServed"`
	Others    int `json:"others"`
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

// Annotation counts the Ingresses that use an annotation.
type Annotation struct {
	Name       string `json:"name"`
	Ingresses  int    `json:"ingresses"`
	Difference string `json:"difference,omitempty"`
}

// Report is the result of Migrate. Findings and Ingresses begin with what needs a person most.
type Report struct {
	Controller  Controller   `json:"controller"`
	Summary     Summary      `json:"summary"`
	Findings    []Finding    `json:"findings"`
	Ingresses   []Ingress    `json:"ingresses"`
	Annotations []Annotation `json:"annotations"`
	Settings    []Setting    `json:"settings"`
	Plan        []Step       `json:"plan"`
	WayBack     []Step       `json:"wayBack"`

	// Config is the content of headgate.yaml, and Roles that of rbac.yaml.
	Config, Roles []byte `json:"-"`
}

// Decisions counts the findings on the installation that need a person.
func (r *Report) Decisions() int {
	n := 0
	for _, f := range r.Findings {
		if f.Level != Alike {
			n++
		}
	}
	return n
}

// Ready reports whether nothing needs a person.
func (r *Report) Ready() bool { return r.Decisions()+r.Summary.Different+r.Summary.NotServed == 0 }

// migration is one call of Migrate.
type migration struct {
	Options
	in       *Input
	all      *snapshot.Snapshot
	old      *controller
	front    front
	settings []Setting
	// file is what headgate.yaml says, and effective the same with the ConfigMap of ingress-nginx under it.
	file, effective config.Config
	// name is that of headgate's ServiceAccount.
	name   string
	report Report
}

// Migrate fails if the input does not hold exactly one controller that fits the options, or if these are wrong.
func Migrate(in *Input, o Options) (*Report, error) {
	old, err := in.choose(o.Controller)
	if err != nil {
		return nil, err
	}
	m := &migration{Options: o, in: in, all: in.snapshot(), old: old, file: config.Default(), name: "headgate"}
	m.report = Report{Findings: slices.Clone(in.findings), Ingresses: []Ingress{}, Annotations: []Annotation{}}
	m.assumeClass()
	m.front = m.findFront()
	if err := m.configure(); err != nil {
		return nil, err
	}
	m.reviewFlags()
	m.reviewPod()
	m.judge()
	m.reviewFront()
	m.plan()
	if m.report.Config, err = m.configText(); err != nil {
		return nil, err
	}
	m.report.Roles = m.roles()
	m.report.Controller = Controller{
		Kind: old.kind, Namespace: old.Namespace, Name: old.Name, Version: old.version, Class: old.class(),
		Service: m.front.name(), Addresses: m.front.addresses,
	}
	m.report.Findings = sorted(append([]Finding{}, m.report.Findings...))
	return &m.report, nil
}

func sorted(findings []Finding) []Finding {
	slices.SortStableFunc(findings, func(a, b Finding) int { return worseFirst(a.Level, b.Level) })
	return findings
}

// say adds a finding on the installation.
func (m *migration) say(level Level, subject, message string, lines ...string) {
	m.report.Findings = append(m.report.Findings, Finding{level, subject, message, lines})
}

// roles allow writing the status already, so that no later step needs other ones.
func (m *migration) roles() []byte {
	options := rbac.From(m.file)
	options.Status, options.Account.Name = true, m.name
	command := "headgate rbac --config headgate.yaml --set status.enabled=true"
	if m.name != "headgate" {
		command += fmt.Sprintf(" --service-account %s/%s", options.Account.Namespace, m.name)
	}
	return rbac.YAML(options, command)
}
