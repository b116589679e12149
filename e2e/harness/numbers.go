package harness

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/proto/api"
)

const (
	NumbersImage = "vms/prod/disk"
	NumbersDir   = "vms/prod"
	NumbersBlock = 4096
)

// FioJob is what the measurements read off fio's report.
type FioJob struct {
	Read, Write struct {
		IOPS float64 `json:"iops"`
	}
}

// Settle returns when a directory has nothing left to write.
func Settle(t *testing.T, s *Site, directory string) {
	t.Helper()
	Await(t, time.Minute, "the checkpoint", func() error {
		holder := Query[struct{ Holder api.Status }](s, "dir", "info", directory).Holder
		return Unless(holder.Committed.Position == holder.Position.Position, "it is at %v", holder.Committed.Position)
	})
	syscall.Sync()
}

func Ratios(all []float64) string {
	if len(all) == 0 {
		return "not measured"
	}
	return fmt.Sprintf("%.2f (%.2f-%.2f)", Middle(all), slices.Min(all), slices.Max(all))
}

// ResidentKiB reads how much memory a process has in use, and had at most.
func ResidentKiB(t *testing.T, p *Process) (now, most int) {
	t.Helper()
	f, err := os.Open(fmt.Sprintf("/proc/%d/status", p.PID()))
	if err != nil {
		t.Skipf("no /proc on this system: %v", err)
	}
	defer func() { _ = f.Close() }() // only read
	for lines := bufio.NewScanner(f); lines.Scan(); {
		for key, value := range map[string]*int{"VmRSS:": &now, "VmHWM:": &most} {
			if rest, ok := strings.CutPrefix(lines.Text(), key); ok {
				if _, err := fmt.Sscan(rest, value); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	return now, most
}

// FioWrites has fio write to the image, as fast as it can unless flags say otherwise.
func FioWrites(t *testing.T, s *Site, flags string) FioJob {
	t.Helper()
	args := strings.Fields("--name=numbers --ioengine=nbd --norandommap --randrepeat=0 --output-format=json " + flags)
	return FioReport(t, RunTool(t, t.TempDir(), "fio", append(args, "--uri="+s.URI(NumbersImage))...))
}

// NumbersRounds skips a measurement, which needs a quiet machine, unless TIDEMARK_NUMBERS
// says how many rounds it is to have.
func NumbersRounds(t *testing.T) int {
	t.Helper()
	rounds, err := strconv.Atoi(os.Getenv("TIDEMARK_NUMBERS"))
	if err != nil || rounds < 1 {
		t.Skip("set TIDEMARK_NUMBERS to the number of rounds to measure")
	}
	return rounds
}

func Middle(v []float64) float64 {
	s := slices.Sorted(slices.Values(v))
	return s[len(s)/2]
}

// FioReport reads what fio printed of its one job.
func FioReport(t *testing.T, out string) FioJob {
	t.Helper()
	var report struct {
		Jobs []FioJob `json:"jobs"`
	}
	if err := json.Unmarshal([]byte(out[strings.IndexByte(out, '{'):]), &report); err != nil || len(report.Jobs) != 1 {
		t.Fatalf("fio: %v\n%s", err, out)
	}
	return report.Jobs[0]
}

// ProcessorTime returns what a process has used of all processors, in user and kernel
// mode together.
func ProcessorTime(t *testing.T, pid int) time.Duration {
	t.Helper()
	const tick = 10 * time.Millisecond // what /proc counts in on Linux
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Skipf("no /proc on this system: %v", err)
	}
	_, rest, _ := strings.Cut(string(text), ") ") // the name may hold blanks
	fields := strings.Fields(rest)
	const user, system = 11, 12 // counted from the state, the field after the name
	var ticks [2]int64
	for i, field := range []int{user, system} {
		if ticks[i], err = strconv.ParseInt(fields[field], 10, 64); err != nil {
			t.Fatal(err)
		}
	}
	return time.Duration(ticks[0]+ticks[1]) * tick
}
