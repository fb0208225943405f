package filter

import (
	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// Ingress is an Ingress whose annotations have been parsed, and its claim so far.
type Ingress struct {
	*claim.Claim
	Values *annotations.Values
	// Written returns an annotation as its author wrote it, valid or not. The name has no prefix.
	Written func(name string) (value string, set bool)
	// Filters and Settings are shared by the paths.
	Filters  *claim.Filters
	Settings *claim.Settings
	*IngressOptions
}

// IngressOptions are what the administrator's configuration says about all Ingresses.
type IngressOptions struct {
	// FirewallBlocks makes ModSecurity refuse what it finds, on the Ingresses that enable it.
	FirewallBlocks bool
	// GlobalAuth holds the defaults of auth-url and its companions. It is nil if there are none, and empty if they are invalid.
	GlobalAuth *annotations.Values
	// NoAuthLocations are the beginnings of paths that need no authentication.
	NoAuthLocations []string
	// LimitRateStatus and LimitInFlightStatus answer requests over a limit; 0 means 503.
	LimitRateStatus, LimitInFlightStatus int
	// LimitForGroup has the hosts of the group count limit-rps and limit-rpm together.
	LimitForGroup bool
}

// Read has each kind add its filter.
func (in *Ingress) Read(kinds []Kind) {
	for i := range kinds {
		kind := &kinds[i]
		before := len(in.Filters.List)
		if kind.Ingress != nil {
			kind.Ingress(in)
		}
		if added := in.Filters.List[before:]; kind.Access != Open && !model.AllOptional(added) {
			in.Filters.Checks = append(in.Filters.Checks, added...)
		}
	}
}

// Add gives all paths a filter.
func (in *Ingress) Add(f Filter) { Add(in.Filters, f) }

// Setting names an annotation in the problems that Resolve finds.
func (in *Ingress) Setting(name string) claim.Setting { return in.Object.Setting(name) }
