package health

// Tone is the colour in which a state is shown.
type Tone string

// The tones.
const (
	Bad     Tone = "bad"
	Warn    Tone = "warn"
	Neutral Tone = "idle"
	Good    Tone = "good"
)

// Verdict is the state of a site, route, Service port, pod, host or certificate, ready for display. No alert, exit code or grade depends on
// it.
type Verdict struct {
	// Tone is "bad", "warn", "idle" or "good". Only a recent success or probe makes it good, so without evidence it is idle.
	Tone Tone `json:"tone"`
	// Text is for people, and may change in any release.
	Text string `json:"text"`
}

// Evidence is what is known about one thing. Each field is the text to show for it, or is empty if it does not apply.
type Evidence struct {
	Fault, Warning string
	// Success needs a request or a probe that has succeeded. The absence of faults is not enough.
	Success string
	// Otherwise is shown without any evidence.
	Otherwise string
}

// Judge is the only source of verdicts.
func Judge(e Evidence) Verdict {
	switch {
	case e.Fault != "":
		return Verdict{Bad, e.Fault}
	case e.Warning != "":
		return Verdict{Warn, e.Warning}
	case e.Success != "":
		return Verdict{Good, e.Success}
	}
	return Verdict{Neutral, e.Otherwise}
}

// Report records text as a fault or a warning, unless there already is one.
func (e *Evidence) Report(severity Severity, text string) {
	field := &e.Warning
	if severity == Critical {
		field = &e.Fault
	}
	if *field == "" {
		*field = text
	}
}

// HostReport is what a host tells the others about itself.
type HostReport struct {
	State State `json:"state"`
	// Reason is the message of its most urgent condition.
	Reason string `json:"reason,omitempty"`
}
