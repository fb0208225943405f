package model

// Mirror is the step that sends a copy of each request to another server, and ignores its answer.
type Mirror struct {
	// Remote has an upstream and a host.
	Remote
	Body bool
	// Copies stand in place of Remote: these backends get the request with its own host and path.
	Copies []Copy `json:",omitzero"`
	// Namespace is charged for the copies that are under way.
	Namespace string
}

// Kind implements Step.
func (Mirror) Kind() string { return "mirror" }

func (Mirror) optional() {}
