package admin

// Reconfiguration is what happened to the configuration file, or would: the keys whose values changed since the daemon read
// them, by what brings them into force.
type Reconfiguration struct {
	// File is the one that the daemon reads; "" when it was started without any and the default one does not exist.
	File string `json:"file"`
	// Reload are keys that a reload brings into force, Restart and RestartVIP those for which the daemon or the VIP
	// process must be restarted. Each is sorted as the reference is.
	Reload     []string `json:"reload"`
	Restart    []string `json:"restart"`
	RestartVIP []string `json:"restartVIP"`
	// Done reports that the keys of Reload are in force now. It is false in the answer to the mere question.
	Done bool `json:"done"`
	// Pending says why the proxy does not have them yet, although they are in force in the daemon; "" when it has.
	Pending string `json:"pending,omitempty"`
}

func (r Reconfiguration) Normal() Reconfiguration {
	r.Reload, r.Restart, r.RestartVIP = append([]string{}, r.Reload...), append([]string{}, r.Restart...), append([]string{}, r.RestartVIP...)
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
}
