package admin

import "strings"

// DraftPath is where the admin socket takes a Draft, and responds with the Reconfiguration that it would cause.
const DraftPath = "/v1/draft"

// Draft is a configuration file that is not installed yet.
type Draft struct {
	File string `json:"file"` // only for messages
	Text []byte `json:"text"`
}

// Reconfiguration is the result of `headgate reload`, or of its dry run. It lists the keys of the configuration file that have changed.
type Reconfiguration struct {
	File string `json:"file"`
	// Reload lists the keys that take effect without a restart. Restart lists the keys that need a restart of the daemon, and RestartVIP
	// the keys that need a restart of headgate-vip. Each list has the order of the configuration reference.
	Reload     []string `json:"reload"`
	Restart    []string `json:"restart"`
	RestartVIP []string `json:"restartVIP"`
	Applied    bool     `json:"done"`
	// Pending explains why nginx does not have the applied changes yet. It is empty once nginx has them.
	Pending string `json:"pending,omitempty"`
	// Refused lists the custom nginx files in proxy.includeDir that were rejected, with the reasons. The rest of the reload is not affected.
	Refused []string `json:"refused,omitempty"`
	// ClosedCount is the number of served routes that the change closes. Closed lists the first 50, each with the reason.
	ClosedCount int      `json:"closedCount,omitempty"`
	Closed      []string `json:"closed,omitempty"`
	// MissingPolicies lists the EdgePolicies that close routes because they do not exist. A reload must then be forced.
	MissingPolicies []string `json:"missingPolicies,omitempty"`
}

// MissingPolicyAdvice says why a reload with MissingPolicies is refused, and how to go on.
func (r Reconfiguration) MissingPolicyAdvice() string {
	return "policies: there is no EdgePolicy " + strings.Join(r.MissingPolicies, " or ") +
		": create it, correct the name, or close its routes with 'headgate reload --force'"
}

// Normalized returns a copy whose lists of keys are never nil, so that JSON shows [] instead of null.
func (r Reconfiguration) Normalized() Reconfiguration {
	r.Reload = append([]string{}, r.Reload...)
	r.Restart = append([]string{}, r.Restart...)
	r.RestartVIP = append([]string{}, r.RestartVIP...)
	return r
}

func (r Reconfiguration) Changed() bool {
	return len(r.Reload)+len(r.Restart)+len(r.RestartVIP) > 0
}

// Acceptance is the response to `headgate accept`.
type Acceptance struct {
	// Held is the mass deletion that is now applied, or nil if none was held back.
	Held *Held `json:"held"`
	// Endpoints is the number of endpoints that get traffic again. The daemon had stopped using them because the cluster might have been
	// rebuilt, in which case their IP addresses could belong to other pods.
	Endpoints int `json:"endpoints,omitempty"`
	// Dismissed is true if the command only cleared a warning about a deletion that had already been applied.
	Dismissed bool `json:"dismissed,omitempty"`
	// Group describes an accepted change that concerns all edge hosts, such as a switch to a new cluster.
	Group string `json:"group,omitempty"`
}
