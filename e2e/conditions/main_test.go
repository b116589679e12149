//go:build medium || long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
