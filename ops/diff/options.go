package diff

import (
	"encoding/json"
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
	"headgate/gateway/translate/services"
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
	LoadBalancers *services.LoadBalancers `json:"LoadBalancers,omitempty"`
	PortMaps      *services.PortMaps      `json:"PortMaps,omitempty"`
	GatewayAPI    *gatewayapi.Source      `json:"GatewayAPI,omitempty"`
	// These hide the fields of compose.Options that JSON cannot carry.
	Sources     *struct{} `json:"Sources,omitempty"`
	ProfileName *struct{} `json:"ProfileName,omitempty"`
}

// MarshalJSON implements json.Marshaler.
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

// UnmarshalJSON implements json.Unmarshaler.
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
