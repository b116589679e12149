//go:build medium || long

package devices_test

import (
	"testing"

	"tidemark/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
