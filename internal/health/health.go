// Package health defines the conditions that describe an edge host, such as "the proxy does not answer". The code that detects a fault
// creates a Condition. The commands, the dashboard, the metrics, systemd's status line and the grade all read the resulting List.
//
// The package detects nothing itself. catalog.go lists every kind of condition. To add one, see docs/development/daemons.md.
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
	// Subject tells apart several conditions with the same code. Examples: the name of a VIP, or the PID of a worker.
	Subject string `json:"subject,omitempty"`
	// Message is for people, and may change in any release. It can quote text from outside, including line breaks.
	Message string `json:"message"`
	// Remedy is the command that fixes the fault, or else the one that shows its cause.
	Remedy string `json:"remedy"`
	// GradeFact names a fact of vip/grade if the condition lowers the grade of the host. GradeDetail is the detail of that fact.
	GradeFact   string `json:"gradeFact,omitempty"`
	GradeDetail string `json:"gradeDetail,omitempty"`
}

// New returns a condition with the properties that the catalog has for its code. The message is formatted as by fmt.Sprintf.
func New(code Code, format string, args ...any) Condition {
	kind := kindOf(code)
	return Condition{
		Code: code, Severity: kind.Severity, Degrades: kind.Degrades, Topic: kind.Topic, Remedy: kind.Remedy,
		Message: fmt.Sprintf(format, args...),
	}
}

// About sets the subject.
func (c Condition) About(subject string) Condition {
	c.Subject = subject
	return c
}

// WithRemedy replaces the catalog's remedy by a more specific one. Quote any name in it with shell.Word.
func (c Condition) WithRemedy(command string) Condition {
	c.Remedy = command
	return c
}

// LoweringGrade makes the condition set the grade fact that the catalog names for it. That can move addresses to another host.
func (c Condition) LoweringGrade(detail string) Condition {
	c.GradeFact = kindOf(c.Code).GradeFact
	c.GradeDetail = detail
	return c
}

// FailsDoctor reports whether the condition is a critical fault of the host itself.
func (c Condition) FailsDoctor() bool { return c.Degrades && c.Severity == Critical }
