package acme

import "time"

// rateLimit is a token bucket, which is how Let's Encrypt counts (https://letsencrypt.org/docs/rate-limits/). The state of a bucket is a
// single time, fullAt, at which all its tokens are back. The zero time is a full bucket.
type rateLimit struct {
	tokens int
	refill time.Duration // the time in which one token comes back
}

// failedValidations is Let's Encrypt's limit for one name: five in an hour. It is applied to every CA.
func failedValidations() rateLimit { return rateLimit{tokens: 5, refill: 12 * time.Minute} }

// scheduledRetries is the third of Let's Encrypt's 300 orders in three hours that names which keep failing may use.
func scheduledRetries() rateLimit { return rateLimit{tokens: 100, refill: sharePeriod / 100} }

// spend takes a token, and returns the new state of the bucket. An empty bucket stays empty.
func (l rateLimit) spend(fullAt, now time.Time) time.Time {
	missing := max(fullAt.Sub(now), 0) + l.refill
	return now.Add(min(missing, time.Duration(l.tokens)*l.refill))
}

// nextToken returns the time from which the bucket has a token. That time may be in the past.
func (l rateLimit) nextToken(fullAt time.Time) time.Time {
	return fullAt.Add(-time.Duration(l.tokens-1) * l.refill)
}

// spent returns how many tokens the bucket lacks.
func (l rateLimit) spent(fullAt, now time.Time) int {
	return int((max(fullAt.Sub(now), 0) + l.refill - 1) / l.refill)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
