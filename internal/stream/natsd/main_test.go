package natsd_test

import (
	"os"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/natsd"
)

func TestMain(m *testing.M) {
	natsd.RunIfVictim()
	if err := sitetest.SetParallelism(4); err != nil { // the tests of clusters mostly wait for elections
		panic(err)
	}
	os.Exit(m.Run())
}
