package model

// NewTrace is the step that removes the client's trace context (W3C Trace Context), so that the backend begins a trace of its own.
type NewTrace struct{}

// Kind implements Step.
func (NewTrace) Kind() string { return "new_trace" }

func (NewTrace) optional() {}
