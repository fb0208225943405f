package acme

import "headgate/internal/metric"

func metricTable() metric.Table[*Manager] {
	return metric.Table[*Manager]{
		metric.GaugeVec("headgate_acme_certificates",
			"Hostnames that get their certificates from ACME, by state: valid, pending, failing. This metric needs acme.email.",
			[]string{"state"}, (*Manager).emitCertificateCounts),
		metric.CounterVec("headgate_acme_orders_total",
			"Certificate orders that this host has completed, by result: issued, failed.",
			[]string{"result"}, (*Manager).emitOrderCounts),
	}
}

func (m *Manager) emitCertificateCounts(emit metric.Emit) {
	counts := map[string]float64{Valid: 0, Pending: 0, Failing: 0}
	for _, certificate := range m.List() {
		counts[certificate.State]++
	}
	for state, count := range counts {
		emit(count, state)
	}
}

func (m *Manager) emitOrderCounts(emit metric.Emit) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, result := range []string{"issued", "failed"} {
		emit(float64(m.orderCountByOutcome[result]), result)
	}
}
