package script

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A Script is a fake that maps each target, here a string, to a response. It must return those responses, delay them on request, and
// record the times and the concurrency of calls. After advances the fake clock.
func TestScript(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New[string, int]()
		s.Set("a", 1)
		ctx, cancel := context.WithCancel(t.Context())
		if got := s.Call(ctx, "a"); got != 1 {
			t.Errorf("answers %d", got)
		}
		if got := s.Call(ctx, "unknown"); got != 0 {
			t.Errorf("answers %d", got)
		}
		s.SetDelay(time.Second)
		responses := make(chan int, 3)
		for range 2 {
			go func() { responses <- s.Call(ctx, "a") }()
		}
		After(500 * time.Millisecond)
		if now, peak := s.Running(); now != 2 || peak != 2 {
			t.Errorf("%d run, at most %d did", now, peak)
		}
		s.Set("a", 2) // a call in progress returns the value at the end of its delay
		After(time.Second)
		if a, b := <-responses, <-responses; a != 2 || b != 2 {
			t.Errorf("slow answers %d, %d", a, b)
		}
		// Cancelling the context must end a delayed call at once.
		go func() { responses <- s.Call(ctx, "a") }()
		synctest.Wait()
		before := time.Now()
		cancel()
		<-responses
		if time.Since(before) != 0 {
			t.Error("the call kept waiting after its context was cancelled")
		}
		if now, peak := s.Running(); now != 0 || peak != 2 {
			t.Errorf("%d run, at most %d did", now, peak)
		}
		want := []time.Duration{0, 0, 0, 1500 * time.Millisecond} // the first call, the two delayed calls, and the cancelled call
		if got := s.Times("a"); !slices.Equal(got, want) {
			t.Errorf("asked at %v, want %v", got, want)
		}
		if all := s.AllTimes(); len(all) != 2 || !slices.Equal(all["a"], want) || len(all["unknown"]) != 1 {
			t.Errorf("asked %v", all)
		}
	})
}

// While runs its first function in the background for as long as its second function runs.
func TestWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runs := 0
		While(t, func(ctx context.Context) error {
			runs++
			<-ctx.Done()
			runs--
			return nil
		}, func() {
			synctest.Wait()
			if runs != 1 {
				t.Error("the background function is not running during the test")
			}
		})
		if runs != 0 {
			t.Error("the background function is still running after While")
		}
	})
}
