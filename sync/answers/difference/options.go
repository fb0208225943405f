package difference

import (
	"encoding/json"
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/ingress"
)

// Options are compose.Options that can be sent: the function in them is the same on both sides.
type Options struct {
	compose.Options
}

// sentOptions is the JSON form of Options. The fields of the source of Ingresses are at its top level, where commands and daemons
// of older releases have them.
type sentOptions struct {
	compose.Options
	ingress.Source
	// These hide the fields of compose.Options that JSON cannot carry.
	Sources, ProfileName *struct{} `json:",omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (o Options) MarshalJSON() ([]byte, error) {
	sent := sentOptions{Options: o.Options}
	for _, source := range o.Sources {
		var known bool
		if sent.Source, known = source.(ingress.Source); !known {
			return nil, fmt.Errorf("the source of kind %s has no field in sentOptions", source.Kind())
		}
	}
	return json.Marshal(sent)
}

// UnmarshalJSON implements json.Unmarshaler.
func (o *Options) UnmarshalJSON(text []byte) error {
	var sent sentOptions
	if err := json.Unmarshal(text, &sent); err != nil {
		return err
	}
	o.Options = sent.Options
	o.Sources = []claim.Source{sent.Source}
	return nil
}
