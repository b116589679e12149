package nbd_test

import (
	"testing"

	"go.uber.org/goleak"
)

// TestMain fails if a test leaks a goroutine: whatever a client did, its session must have ended.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
