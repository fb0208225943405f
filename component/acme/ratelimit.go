package acme

import "time"

// rateLimit is a token bucket, which is how Let's Encrypt counts (https://letsencrypt.org/docs/rate-limits/). The state of a bucket is a
// single time, fullAt, at which all its tokens are back. The zero time is a full bucket.
type rateLimit struct {
	capacity       int
	refillInterval time.Duration
}

// failedValidations is Let's Encrypt's limit for one name: five in an hour. It is applied to every CA.
func failedValidations() rateLimit { return rateLimit{capacity: 5, refillInterval: 12 * time.Minute} }

// scheduledRetries limits the retries of failing names to 100 in three hours (orderQuotaPeriod). That is a third of the 300 orders that
// Let's Encrypt allows an account in that time.
func scheduledRetries() rateLimit {
	return rateLimit{capacity: 100, refillInterval: orderQuotaPeriod / 100}
}

func (l rateLimit) spend(fullAt, now time.Time) time.Time {
	timeUntilFull := max(fullAt.Sub(now), 0) + l.refillInterval
	return now.Add(min(timeUntilFull, time.Duration(l.capacity)*l.refillInterval))
}

// nextToken returns the time from which the bucket has a token. That time may be in the past.
func (l rateLimit) nextToken(fullAt time.Time) time.Time {
	return fullAt.Add(-time.Duration(l.capacity-1) * l.refillInterval)
}

func (l rateLimit) missingTokens(fullAt, now time.Time) int {
	untilFull := max(fullAt.Sub(now), 0)
	return int((untilFull + l.refillInterval - 1) / l.refillInterval)
}
