package failover

import (
	"testing"
	"time"
)

func TestPromotionIsProgressForALimitedTime(t *testing.T) {
	const limit = time.Minute
	began := time.Now()
	task := &task{pair: &pair{}}
	if task.promotionGoesOn(began.Add(-time.Hour), limit) {
		t.Error("progress before the promotion")
	}
	task.here.Promoting = true
	if !task.promotionGoesOn(began, limit) || !task.promotionGoesOn(began.Add(limit/2), limit) {
		t.Error("no progress within the limit")
	}
	if task.promotionGoesOn(began.Add(limit), limit) {
		t.Error("progress at the limit")
	}
	task.here.Error = "no space left"
	if task.promotionGoesOn(began, limit) {
		t.Error("progress despite an error")
	}
}
