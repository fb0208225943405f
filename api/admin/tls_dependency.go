package admin

import (
	"fmt"
	"slices"
	"time"

	"headgate/internal/metric"
)

// TLSDependency is something besides the served leaf certificate that a route needs for TLS, and that expires.
type TLSDependency struct {
	// Kind is client-ca, revocation-list, backend-ca, backend-client-certificate or intermediate.
	Kind string `json:"kind"`
	// Object holds it, as in "ConfigMap shop/clients".
	Object string `json:"object"`
	// Subject names the certificate, or the issuer of the revocation list. Of a bundle, only the CA that expires last is listed.
	Subject  string    `json:"subject"`
	NotAfter time.Time `json:"notAfter"`
	// WarnFrom is when it should have been renewed.
	WarnFrom time.Time `json:"warnFrom"`
}

// ExpiryNotice returns how long before its end a certificate with this lifetime should have been renewed.
func ExpiryNotice(lifetime time.Duration) time.Duration { return min(lifetime/6, 30*24*time.Hour) }

func tlsDependencyMetrics() metric.Table[Status] {
	gauge := func(name, help string, value func(TLSDependency) time.Time) metric.Family[Status] {
		return metric.GaugeVec(name, help, []string{"kind", "object"}, func(s Status, emit metric.Emit) {
			for _, d := range dependenciesWarningFirst(s.TLSDependencies) {
				emit(float64(value(d).Unix()), d.Kind, d.Object)
			}
		})
	}
	return metric.Table[Status]{
		gauge("headgate_build_tls_dependency_expiry_timestamp_seconds",
			fmt.Sprintf("Expiry, in Unix time, of a client CA, revocation list, backend CA, "+
				"client certificate for backends or intermediate certificate. "+
				"Only the %d that must be renewed first are listed.", maxCertificates),
			func(d TLSDependency) time.Time { return d.NotAfter }),
		gauge("headgate_build_tls_dependency_warning_timestamp_seconds",
			"When headgate begins to warn that a CA, revocation list or other TLS dependency expires, in Unix time.",
			func(d TLSDependency) time.Time { return d.WarnFrom }),
	}
}

// An object can hold several revocation lists or intermediates, but has only one series for each kind.
func dependenciesWarningFirst(all []TLSDependency) []TLSDependency {
	var first []TLSDependency
	for _, d := range slices.SortedStableFunc(slices.Values(all), func(a, b TLSDependency) int { return a.WarnFrom.Compare(b.WarnFrom) }) {
		if len(first) == maxCertificates {
			break
		}
		if !slices.ContainsFunc(first, func(other TLSDependency) bool { return other.Kind == d.Kind && other.Object == d.Object }) {
			first = append(first, d)
		}
	}
	return first
}
