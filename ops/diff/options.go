package diff

import (
	"encoding/json"
	"fmt"
	"reflect"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
	"headgate/gateway/translate/services"
)

// Options wraps the daemon's build options so that they can be sent to `headgate diff` as JSON. The function ProfileName is not sent,
// because the receiver has the same function and sets it again.
type Options struct {
	compose.Options
}

// SameOptions reports whether two builders with these options would give the same results.
func SameOptions(a, b compose.Options) bool {
	a.ProfileName, b.ProfileName = nil, nil // Functions are never deeply equal, and this one is always the same.
	return reflect.DeepEqual(a, b)
}

// sentOptions is the JSON form of Options. Options.Sources is a list of interface values, which JSON cannot decode. So each type of source
// has its own field here. ingress.Source is embedded, because the previous release expects its fields at the top level.
type sentOptions struct {
	compose.Options
	ingress.Source
	LoadBalancers *services.LoadBalancers `json:"LoadBalancers,omitempty"`
	PortMaps      *services.PortMaps      `json:"PortMaps,omitempty"`
	GatewayAPI    *gatewayapi.Source      `json:"GatewayAPI,omitempty"`
	// These fields are always nil. They shadow the fields of compose.Options that cannot be represented in JSON.
	Sources     *struct{} `json:"Sources,omitempty"`
	ProfileName *struct{} `json:"ProfileName,omitempty"`
}

func (o Options) MarshalJSON() ([]byte, error) {
	sent := sentOptions{Options: o.Options}
	for _, source := range o.Sources {
		switch source := source.(type) {
		case ingress.Source:
			sent.Source = source
		case services.LoadBalancers:
			sent.LoadBalancers = &source
		case services.PortMaps:
			sent.PortMaps = &source
		case gatewayapi.Source:
			sent.GatewayAPI = &source
		default:
			return nil, fmt.Errorf("the source of kind %s has no field in sentOptions", source.Kind())
		}
	}
	return json.Marshal(sent)
}

func (o *Options) UnmarshalJSON(text []byte) error {
	var sent sentOptions
	if err := json.Unmarshal(text, &sent); err != nil {
		return err
	}
	o.Options = sent.Options
	o.Sources = []claim.Source{sent.Source}
	if sent.GatewayAPI != nil {
		o.Sources = append(o.Sources, *sent.GatewayAPI)
	}
	if sent.LoadBalancers != nil {
		o.Sources = append(o.Sources, *sent.LoadBalancers)
	}
	if sent.PortMaps != nil {
		o.Sources = append(o.Sources, *sent.PortMaps)
	}
	return nil
}
