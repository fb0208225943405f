package symptoms

import (
	"net/netip"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
	"headgate/internal/health"
)

// UnpublishedAddress warns if the hosts have a VIP, and a served Ingress of the cluster will never get an address in its status. The VIP
// is no default for that, because external-dns could then publish a private address.
func UnpublishedAddress(c config.Config, built *compose.Result, objects *snapshot.Snapshot) (list health.List) {
	if !c.Status.Enabled || len(c.Publish.All()) > 0 || len(c.VIP.WithoutControlPlane().All()) == 0 {
		return nil
	}
	for _, ing := range objects.Ingresses {
		if ing.UID == "" || len(ing.StatusAddresses) > 0 || built.IsShadowed(problem.ObjectOf(ingress.Kind, &ing.Meta)) {
			continue
		}
		publishesIt := func(class config.IngressClass) bool { return class.Name == classOf(ing) && len(class.Published()) > 0 }
		_, isServed := slices.BinarySearchFunc(built.ServedObjects[ingress.Kind], ing.Key, snapshot.Key.Compare)
		if isServed && !slices.ContainsFunc(c.IngressClasses, publishesIt) {
			list.Add(health.AddressNotPublished, "Ingresses get no address in their status, so external-dns and Argo CD keep waiting; "+
				"write the address that clients use, such as the VIP, into publish.addresses in headgate.yaml on all hosts")
			break
		}
	}
	return list
}

// UnlikelyGatewayAddress warns if a Gateway's status has an address that headgate has guessed, and that clients may be unable to reach.
// Without a VIP, the guess is the address from which the host reaches the API server, which may be that of a tunnel.
func UnlikelyGatewayAddress(c config.Config, built *compose.Result, guess func() []netip.Addr, network reach.Host) (list health.List) {
	statuses := gatewayapi.StatusesOf(built.Report)
	if !c.Status.Enabled || c.Kubeconfig == "" || len(c.Publish.All()) > 0 || len(c.VIP.WithoutControlPlane().All()) > 0 || statuses == nil {
		return nil
	}
	if !slices.ContainsFunc(statuses.Gateways, func(s *gatewayapi.Status[gatewayv1.GatewayStatus]) bool { return s.OnHosts && !s.Shadow }) {
		return nil
	}
	for _, address := range guess() {
		isListener := slices.ContainsFunc(slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS), func(l netip.AddrPort) bool {
			return l.Addr() == address
		})
		uplinks := slices.DeleteFunc(slices.Clone(network.DefaultRoutes), func(r reach.ForeignRoute) bool {
			return r.Discards || r.To.Addr().Is4() != address.Is4()
		})
		isOnUplink := slices.ContainsFunc(uplinks, func(r reach.ForeignRoute) bool {
			return r.Source == address ||
				slices.ContainsFunc(network.Networks, func(n reach.Network) bool { return n.Interface == r.Interface && n.Prefix.Contains(address) })
		})
		if len(uplinks) > 0 && !isOnUplink && !isListener {
			list.Add(health.AddressNotPublished, "Gateways get %s in their status, which leads to the cluster and is not on %s, the interface "+
				"of the default route; write the address that clients use into publish.addresses in headgate.yaml", address, uplinks[0].Interface)
		}
	}
	return list
}
