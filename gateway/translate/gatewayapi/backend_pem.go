package gatewayapi

import (
	"cmp"
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// Size limits for the CA certificates of a BackendTLSPolicy and for the Gateway's client certificate chain.
// Both are sent to nginx in one record, and every worker parses them.
const (
	maxPolicyCABytes    = 256 << 10
	maxClientChainBytes = 64 << 10
)

// caBundle is a resolved entry of a BackendTLSPolicy's caCertificateRefs. configMap and secret are both nil if the object is missing.
type caBundle struct {
	ref             gatewayv1.LocalObjectReference
	key             snapshot.Key
	configMap       *snapshot.ConfigMap
	secret          *snapshot.Secret
	unsupportedKind bool
}

func (l *lookup) resolveCABundle(namespace string, ref gatewayv1.LocalObjectReference) caBundle {
	b := caBundle{ref: ref, key: snapshot.Key{Namespace: namespace, Name: safeName(ref.Name)}}
	switch {
	case ref.Group == "" && ref.Kind == kindConfigMap:
		b.configMap = l.configMap(b.key)
	case ref.Group == "" && ref.Kind == kindSecret:
		b.secret = l.secret(b.key)
	default:
		b.unsupportedKind = true
	}
	return b
}

func (b caBundle) caCertificates(maxBytes int) (certificates []byte, why string) {
	var text []byte
	switch {
	case b.secret != nil:
		text = b.secret.Data["ca.crt"]
	case b.configMap == nil:
		return nil, "it does not exist; create it with the authorities in ca.crt"
	case b.configMap.Unreadable != "":
		return nil, b.configMap.Unreadable
	default:
		text = []byte(b.configMap.Data["ca.crt"])
	}
	// headgate drops the data of an oversized ConfigMap when it reads the object, and sets TooLarge.
	droppedWhenRead := len(text) == 0 && b.configMap != nil && b.configMap.TooLarge
	if len(text) > maxBytes || droppedWhenRead {
		return nil, fmt.Sprintf("it is too large; write at most %d KiB into all bundles of a policy", maxPolicyCABytes/1024)
	}
	certificates, err := pki.ParseLenientCABundle(text)
	if err != nil {
		return nil, err.Error()
	}
	return certificates, ""
}

func joinBundles(bundles []caBundle) (joined []byte, lastCA model.TLSDependency, firstFault *fault) {
	for i, b := range bundles {
		field := fmt.Sprintf("spec.validation.caCertificateRefs[%d]", i)
		certificates, why := b.caCertificates(maxPolicyCABytes - len(joined)) // All bundles share one size limit.
		switch {
		case b.unsupportedKind:
			firstFault = cmp.Or(firstFault,
				newFault(field, gatewayv1.BackendTLSPolicyReasonInvalidKind, wrongKindMessage(b.ref.Group, b.ref.Kind, "ConfigMap or Secret")))
		case why != "":
			message := fmt.Sprintf("%s %s cannot be used: %s", b.ref.Kind, b.key, why)
			f := newFault(field, gatewayv1.BackendTLSPolicyReasonInvalidCACertificateRef, message)
			if b.secret == nil && b.configMap == nil {
				f = f.causedByMissing(string(b.ref.Kind), b.key)
			}
			firstFault = cmp.Or(firstFault, f)
		default:
			joined = append(joined, certificates...)
			object := fmt.Sprintf("%s %s", b.ref.Kind, b.key)
			lastCA = lastCA.OrLaterCA(model.TLSDependency{Kind: model.BackendCA, Object: object, Validity: pki.LastCA(certificates)})
		}
	}
	return joined, lastCA, firstFault
}

func withClientCertificate(settings model.BackendTLS, secret *snapshot.Secret) *model.BackendTLS {
	pair, err := pki.ParseLenientPair(secret.Data)
	if err != nil || len(secret.Data["tls.crt"]) > maxClientChainBytes {
		return nil
	}
	settings.Certificate = pki.CertificatesPEM(pair.Chain)
	settings.Key = pki.KeyPEM(pair.Key)
	settings.Dependencies = append(slices.Clip(settings.Dependencies),
		model.TLSDependency{Kind: model.BackendClientCertificate, Object: "Secret " + secret.Key.String(), Validity: pair.FirstToExpire()})
	return model.NewBackendTLS(settings)
}
