package symptoms

import (
	"slices"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/internal/health"
)

// UnpublishedAddress warns if the hosts have a VIP, and a served Ingress of the cluster will never get an address in its status. The VIP
// is no default for that, because external-dns could then publish a private address.
func UnpublishedAddress(c config.Config, built *compose.Result, objects *snapshot.Snapshot) (list health.List) {
	if !c.Status.Enabled || len(c.Publish.Addresses) > 0 || len(c.VIP.WithoutControlPlane().All()) == 0 {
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
