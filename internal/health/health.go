// Package health defines the conditions that describe an edge host, such as "the proxy does not answer". The code that detects a fault
// creates a Condition. The commands, the dashboard, the metrics and systemd's status line all read the resulting List. So does the
// host's grade, a health rating that decides which host of a group gets the virtual IP addresses (VIPs).
//
// catalog.go lists every kind of condition.
package health

import "fmt"

// Code identifies a kind of condition. Scripts and alerts depend on codes, so a released code never changes.
type Code string

// Severity says how urgent a condition is.
type Severity string

const (
	// Critical means that clients are affected now, or would be if this host had their traffic.
	Critical Severity = "critical"
	// Warning means that somebody should have a look, although traffic may still be fine.
	Warning Severity = "warning"
)

// Label returns the word that people read. JSON keeps "critical", because scripts depend on it.
func (s Severity) Label() string {
	if s == Critical {
		return "error"
	}
	return string(s)
}

// Topic is the part of the system that a condition is about. The dashboard links to the page of that topic.
type Topic string

// The topics.
const (
	TopicHost    Topic = "host"
	TopicVIP     Topic = "vip"
	TopicRoute   Topic = "route"
	TopicService Topic = "service"
)

// Condition is one thing that is wrong right now. It carries all its properties, so a reader need not know its code.
type Condition struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Degrades is true if this host cannot do all of its own work, which makes `headgate status` exit with 1. It is false for the faults
	// of applications and of other hosts.
	Degrades bool  `json:"degrades"`
	Topic    Topic `json:"topic"`
	// Subject tells apart several conditions with the same code.
	Subject string `json:"subject,omitempty"`
	// Message is for people, and may change in any release. It can quote text from outside, including line breaks.
	Message string `json:"message"`
	// Remedy is a command that fixes the fault or shows its cause.
	Remedy string `json:"remedy"`
	// FailureReason is why the requests of a failing route fail, such as "connection-refused", if that is known.
	FailureReason string `json:"failureReason,omitempty"`
	// Route is "namespace/name" of the Ingress or route whose requests fail, and RouteKind its kind.
	Route     string `json:"route,omitempty"`
	RouteKind string `json:"routeKind,omitempty"`
	// Service is "namespace/name" of the Service that is at fault for a failing route, and ServicePort its port, if they are known.
	Service     string `json:"service,omitempty"`
	ServicePort string `json:"servicePort,omitempty"`
	// ProblemID identifies the problem of an object from which the condition follows, if there is one.
	ProblemID string `json:"problemId,omitempty"`
	// GradeFact is set if the condition lowers the host's grade. It names one of the inputs from which package vip/grade computes the
	// grade, such as "source". GradeDetail is the explanation that goes with it.
	GradeFact   string `json:"gradeFact,omitempty"`
	GradeDetail string `json:"gradeDetail,omitempty"`
}

// New returns a condition with the properties that the catalog has for its code.
func New(code Code, format string, args ...any) Condition {
	kind := kindOf(code)
	return Condition{
		Code: code, Severity: kind.Severity, Degrades: kind.Degrades, Topic: kind.Topic, Remedy: kind.Remedy,
		Message: fmt.Sprintf(format, args...),
	}
}

func (c Condition) About(subject string) Condition {
	c.Subject = subject
	return c
}

// Quote any name in the command with shell.Quote.
func (c Condition) WithRemedy(command string) Condition {
	c.Remedy = command
	return c
}

// LoweringGrade returns a copy that lowers the host's grade, using the GradeFact from the catalog. A lower grade can move VIPs to
// another host.
func (c Condition) LoweringGrade(detail string) Condition {
	c.GradeFact = kindOf(c.Code).GradeFact
	c.GradeDetail = detail
	return c
}

func (c Condition) FailsDoctor() bool { return c.Degrades && c.Severity == Critical }
