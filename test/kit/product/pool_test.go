package product

import "testing"

func TestPoolLendsEachFixtureToOneTestAtATime(t *testing.T) {
	started, stopped := 0, 0
	pool := Pool[int]{Start: func(tb testing.TB) int {
		tb.Cleanup(func() { stopped++ })
		started++
		return started
	}}
	for range 2 {
		t.Run("two at once", func(t *testing.T) {
			if first, second := pool.Borrow(t), pool.Borrow(t); first == second {
				t.Errorf("the fixture %d was lent twice", first)
			}
		})
	}
	if started != 2 || stopped != 0 {
		t.Errorf("%d fixtures have started and %d have stopped, want 2 and 0", started, stopped)
	}
	if code := pool.Stop(0); code != 0 || stopped != 2 {
		t.Errorf("got the exit code %d and %d stopped fixtures, want 0 and 2", code, stopped)
	}
}

func TestAFailedCheckOfASharedFixtureFailsThePackage(t *testing.T) {
	pool := Pool[int]{Start: func(tb testing.TB) int {
		tb.Cleanup(func() { tb.Errorf("this error is expected") })
		return 0
	}}
	if code := pool.Stop(0); code != 0 {
		t.Errorf("got the exit code %d although nothing has started", code)
	}
	pool.Borrow(t)
	if code := pool.Stop(0); code != 1 {
		t.Errorf("got the exit code %d, want 1", code)
	}
}
