package monitoring

import "testing"

func TestRulesForEachNamespace(t *testing.T) {
	t.Parallel()
	const requests, buckets = "headgate_proxy_requests_total", "headgate_proxy_request_duration_seconds_bucket"
	var input []object
	for series, perMinute := range map[string]string{
		requests + `{namespace="shop",instance="a",status="200"}`: "120",
		requests + `{namespace="shop",instance="b",status="404"}`: "60",
		requests + `{namespace="shop",instance="b",status="502"}`: "60",
		requests + `{namespace="healthy",status="200"}`:           "60",
		requests + `{namespace="down",status="503"}`:              "60",
		requests + `{namespace="idle",status="200"}`:              "0",
		requests + `{status="404"}`:                               "60", // These requests have matched no route.
		buckets + `{namespace="shop",le="1"}`:                     "0",
		buckets + `{namespace="shop",le="2"}`:                     "240",
		buckets + `{namespace="shop",le="+Inf"}`:                  "240",
		buckets + `{namespace="idle",le="1"}`:                     "0",
		buckets + `{namespace="idle",le="+Inf"}`:                  "0",
	} {
		input = append(input, object{"series": series, "values": "0+" + perMinute + "x10"})
	}
	input = append(input,
		object{"series": `headgate_route_failing{instance="a",namespace="shop",kind="Ingress",ingress="shop/web"}`, "values": "1+0x10"})
	inHundredths := func(rule string, byNamespace map[string]int) object {
		var samples []object
		for namespace, value := range byNamespace {
			samples = append(samples, object{"labels": `{namespace="` + namespace + `"}`, "value": value})
		}
		return object{"expr": "round(100 * namespace:" + rule + ")", "eval_time": "10m", "exp_samples": samples}
	}
	runRuleTests(t, object{
		"interval": "1m", "input_series": input,
		"promql_expr_test": []object{
			inHundredths("headgate_requests:rate5m", map[string]int{"shop": 400, "healthy": 100, "down": 100, "idle": 0}),
			inHundredths("headgate_availability:ratio_rate5m", map[string]int{"shop": 75, "healthy": 100, "down": 0}),
			inHundredths("headgate_request_duration_seconds:p99_5m", map[string]int{"shop": 199}),
		},
		"alert_rule_test": []object{{"alertname": "HeadgateRoutesFailing", "eval_time": "10m", "exp_alerts": []object{{
			"exp_labels": object{"severity": "warning", "namespace": "shop", "kind": "Ingress", "ingress": "shop/web"},
			"exp_annotations": object{
				"summary": "Requests for Ingress shop/web keep failing. Run headgate status, or kubectl describe on that object.",
			},
		}}}},
	})
}
