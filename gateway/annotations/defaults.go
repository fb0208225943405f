package annotations

import (
	"net/netip"

	"headgate/gateway/model"
)

// Defaults are the administrator's values for annotations that an Ingress does not have, or whose wrong value means the default.
type Defaults struct {
	// Values are written as in annotations, by name. Each can be parsed.
	Values map[string]string `json:"Values,omitempty"`
	// Allow and Deny stand for allowlist-source-range and denylist-source-range.
	Allow []netip.Prefix `json:"Allow,omitempty"`
	Deny  []netip.Prefix `json:"Deny,omitempty"`
}

// Parse reads the administrator's values for annotations, which are named without a prefix. It returns the errors by name.
func (r *Reader) Parse(texts map[string]string) (*Values, map[string]error) {
	values := &Values{}
	errs := map[string]error{}
	for name, text := range texts {
		if text != "" && r.Knows(name) {
			if err := r.Set(name, text, values); err != nil {
				errs[name] = err
			}
		}
	}
	return values, errs
}

// preset is what a Reader begins each object with. The lists are shared, because they may be long.
type preset struct {
	values  map[string]string
	ranges  *SourceRanges
	clients *model.Clients
}

// WithDefaults returns a Reader that lays the annotations of each object over d.
func (r *Reader) WithDefaults(d Defaults) *Reader {
	next := *r
	next.preset = preset{values: d.Values}
	if len(d.Allow)+len(d.Deny) > 0 {
		ranges := &SourceRanges{Deny: d.Deny}
		if len(d.Allow) > 0 {
			ranges.Whitelist = d.Allow // the weaker of the two names, so that either replaces it
		}
		next.preset.ranges, next.preset.clients = ranges, ranges.Clients()
	}
	return &next
}

func (r *Reader) defaults() Values {
	if len(r.preset.values) == 0 { // what a parser sees is allocated
		return Values{SourceRanges: r.preset.ranges}
	}
	values := Values{SourceRanges: r.preset.ranges}
	for name, value := range r.preset.values {
		if a, known := r.known[name]; known {
			_ = a.Parse(value, &values) // the configuration has checked it
		}
	}
	return values
}

// Clients is v.SourceRanges.Clients, computed only once for the default lists.
func (r *Reader) Clients(v *Values) *model.Clients {
	if v.SourceRanges == r.preset.ranges {
		return r.preset.clients
	}
	return v.SourceRanges.Clients()
}
