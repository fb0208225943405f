package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// Each Backoff maps to its successive delays, in nanoseconds. The default Factor is 2. Next computes a delay from the previous one, and
// Delay from the number of retries, and both must agree.
func TestDelaysGrowUpToTheMaximum(t *testing.T) {
	for backoff, delays := range map[Backoff][]time.Duration{
		{Initial: 1, Max: 5}:                 {1, 2, 4, 5, 5},
		{Initial: 2, Max: 100, Factor: 4}:    {2, 8, 32, 100},
		{Initial: 50, Max: 90, Factor: 1.25}: {50, 62, 77, 90},
		{Initial: 9, Max: 5}:                 {5, 5},
		{Initial: 1 << 62, Max: 1<<63 - 1}:   {1 << 62, 1<<63 - 1}, // doubling must not overflow
	} {
		var next time.Duration
		for retries, want := range delays {
			next = backoff.Next(next)
			if delay := backoff.Delay(retries); next != want || delay != want {
				t.Errorf("%+v after %d retries: Next is %s and Delay is %s, want %s", backoff, retries, next, delay, want)
			}
		}
	}
}

func TestSleepEndsOnTimerWakeUpOrCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		wake := make(chan struct{})
		close(wake)
		if !SleepOrWake(ctx, time.Hour, wake) || time.Since(start) != 0 {
			t.Error("a wake-up must return true at once")
		}
		if !Sleep(ctx, time.Second) || time.Since(start) != time.Second {
			t.Error("an undisturbed sleep must return true after its duration")
		}
		if Sleep(ctx, time.Hour) || time.Since(start) != time.Minute {
			t.Error("a sleep must return false as soon as the context is done")
		}
	})
}
