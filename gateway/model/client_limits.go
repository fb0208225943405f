package model

// ClientLimits is the step that limits what one client address may ask for. A limit of 0 is none.
type ClientLimits struct {
	// Zone names the counters; routes with the same one count together. It has 16 hex digits.
	Zone      string
	PerSecond int `json:",omitzero"`
	PerMinute int `json:",omitzero"`
	// BurstMultiplier times a rate is how many requests beyond the first may come at once.
	BurstMultiplier int `json:",omitzero"`
	InFlight        int `json:",omitzero"`
	// RateStatus and InFlightStatus answer requests over a limit; 0 means 503.
	RateStatus, InFlightStatus int `json:",omitzero"`
	// Exempt are the clients that are not counted.
	Exempt ClientsID `json:",omitzero"`
	// BytesPerSecond slows each response down, once AfterBytes of it were sent. It needs Profile.Buffering.
	BytesPerSecond, AfterBytes int64 `json:",omitzero"`
}

// Kind implements Step.
func (ClientLimits) Kind() string { return "limits" }

func (ClientLimits) optional() {}
