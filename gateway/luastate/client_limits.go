package luastate

import (
	"strconv"

	"headgate/gateway/model"
)

// encodeClientLimits leaves out the numbers that are 0.
func encodeClientLimits(j *jsonWriter, l model.ClientLimits) {
	j.field("zone").text(l.Zone)
	j.positive("perSecond", int64(l.PerSecond))
	j.positive("perMinute", int64(l.PerMinute))
	j.positive("burst", int64(l.BurstMultiplier))
	j.positive("inFlight", int64(l.InFlight))
	j.positive("rateStatus", int64(l.RateStatus))
	j.positive("inFlightStatus", int64(l.InFlightStatus))
	j.positive("bytesPerSecond", l.BytesPerSecond)
	j.positive("afterBytes", l.AfterBytes)
	if l.Exempt != "" {
		j.field("exempt").text(clientsName + string(l.Exempt))
	}
}

func describeClientLimits(f fields, _ References) settingList {
	kib := func(name string) string { return strconv.FormatFloat(read[float64](f, name)/1024, 'f', -1, 64) }
	w := settingList{}.add("limit-rps", number(read[int64](f, "perSecond"), "0"), "0")
	w = w.add("limit-rpm", number(read[int64](f, "perMinute"), "0"), "0")
	w = w.add("limit-burst-multiplier", number(read[int64](f, "burst"), "0"), "5")
	w = w.add("limit-connections", number(read[int64](f, "inFlight"), "0"), "0")
	w = w.add("limitReqStatusCode", number(read[int64](f, "rateStatus"), "503"), "503")
	w = w.add("limitConnStatusCode", number(read[int64](f, "inFlightStatus"), "503"), "503")
	w = w.add("limit-rate", kib("bytesPerSecond"), "0").add("limit-rate-after", kib("afterBytes"), "0")
	w = w.add("limit-allowlist", read[string](f, "exempt"), "")
	return w.derived("counters of the limits", read[string](f, "zone"))
}
