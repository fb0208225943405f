package workstation

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"headgate/migrate/framework"
)

// With --in-place, `headgate migrate` configures headgate to serve the old gateway's objects as they are, instead of converting them all.
type inPlaceFlags struct {
	enabled           bool
	classes, gateways []string
}

func (f *inPlaceFlags) addTo(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.enabled, "in-place", false, "preview: serve Ingresses, routes and Gateways as they are, and copy only those that need it")
	flags.StringArrayVar(&f.classes, "class-address", nil, "with --in-place: `CLASS=ADDRESS` at which headgate serves a class; repeatable")
	flags.StringArrayVar(&f.gateways, "gateway-address", nil,
		"with --in-place: `NAMESPACE/NAME=ADDRESS` at which headgate serves a Gateway; repeatable")
}

func (f *inPlaceFlags) parse() (*framework.InPlace, error) {
	if !f.enabled {
		if len(f.classes)+len(f.gateways) > 0 {
			return nil, errors.New("--class-address and --gateway-address work only with --in-place: add that flag")
		}
		return nil, nil
	}
	classes, classErr := addressesByName("--class-address", "traefik", f.classes)
	gateways, gatewayErr := addressesByName("--gateway-address", "infra/public", f.gateways)
	return &framework.InPlace{ClassAddresses: classes, GatewayAddresses: gateways}, errors.Join(classErr, gatewayErr)
}

func addressesByName(flag, exampleName string, pairs []string) (map[string][]netip.Addr, error) {
	addresses := map[string][]netip.Addr{}
	for _, pair := range pairs {
		name, text, _ := strings.Cut(pair, "=")
		address, err := netip.ParseAddr(text)
		if name == "" || err != nil {
			return nil, fmt.Errorf("%s %s: write a name and an IP address, such as %s=192.0.2.10", flag, pair, exampleName)
		}
		addresses[name] = append(addresses[name], address)
	}
	return addresses, nil
}
