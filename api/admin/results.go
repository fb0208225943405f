package admin

// Reconfiguration is the result of a reload, or its preview: the changed keys of the configuration file, grouped by what applies them.
type Reconfiguration struct {
	// File is the daemon's configuration file; "" if it has none.
	File string `json:"file"`
	// Reload are the keys that a reload applies. Restart and RestartVIP need a restart of the daemon or the VIP process. Each list is in the
	// order of the reference page.
	Reload     []string `json:"reload"`
	Restart    []string `json:"restart"`
	RestartVIP []string `json:"restartVIP"`
	// Done reports that the keys of Reload are in force now. It is false in a preview.
	Done bool `json:"done"`
	// Pending says why the proxy does not have them yet, although they are in force in the daemon; "" when it has.
	Pending string `json:"pending,omitempty"`
	// Refused says which files of proxy.includeDir are not in force, and why. All else is.
	Refused []string `json:"refused,omitempty"`
}

func (r Reconfiguration) Normal() Reconfiguration {
	r.Reload = append([]string{}, r.Reload...)
	r.Restart = append([]string{}, r.Restart...)
	r.RestartVIP = append([]string{}, r.RestartVIP...)
	return r
}

// Changed reports whether any key differs.
func (r Reconfiguration) Changed() bool {
	return len(r.Reload)+len(r.Restart)+len(r.RestartVIP) > 0
}

// Acceptance is the answer to `headgate accept`.
type Acceptance struct {
	// Held is the loss that was accepted; null if there was none.
	Held *Held `json:"held"`
	// Endpoints counts the endpoints whose quarantine has ended.
	Endpoints int `json:"endpoints,omitempty"`
	// Dismissed is true if nothing was held back, but the status reported a loss that had already been applied.
	Dismissed bool `json:"dismissed,omitempty"`
	// Group says what was accepted about this host's place in its group, such as a new cluster.
	Group string `json:"group,omitempty"`
}
