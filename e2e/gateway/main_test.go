//go:build medium || long

package gateway_test

import (
	"testing"

	"tidemark/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
