// Applies each event of KAFKA_TOPIC once. See ../../consumers.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kgo"
)

const retryFor = 5 * time.Minute

var (
	ctx          = context.Background()
	name         = os.Getenv("CONSUMER_NAME")
	failingSince = map[string]time.Time{}
)

func main() {
	database, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	check(err)
	kafka, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BROKERS"), ",")...),
		kgo.ConsumerGroup(name), kgo.ConsumeTopics(os.Getenv("KAFKA_TOPIC")),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.DisableAutoCommit(), kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(2*time.Second),
		kgo.BlockRebalanceOnPoll(), // SetOffsets must not run during a rebalance.
	)
	check(err)
	for {
		fetches := kafka.PollRecords(ctx, 100)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		waiting := map[int32]bool{}
		for _, record := range fetches.Records() {
			if waiting[record.Partition] {
				continue
			}
			if !settle(database, kafka, record) {
				// A missing parent row may arrive in another partition, which continues meanwhile.
				waiting[record.Partition] = true
				time.Sleep(time.Second)
				offset := kgo.EpochOffset{Epoch: record.LeaderEpoch, Offset: record.Offset}
				kafka.SetOffsets(map[string]map[int32]kgo.EpochOffset{record.Topic: {record.Partition: offset}})
				continue
			}
			// Commit the offset last. If this commit fails, the inbox skips the redelivered record.
			if err := kafka.CommitRecords(ctx, record); err != nil {
				log.Print(err)
			}
		}
		kafka.AllowRebalance()
	}
}

// settle applies or dead-letters the record. It returns false if the record must be retried.
func settle(database *pgx.Conn, kafka *kgo.Client, record *kgo.Record) bool {
	eventID, ratingID, err := decode(record)
	if err != nil {
		check(kafka.ProduceSync(ctx, deadLetter(record, err)).FirstErr())
		return true
	}

	err = pgx.BeginFunc(ctx, database, func(tx pgx.Tx) error {
		var isNew bool
		err := tx.QueryRow(ctx, "select brew.inbox_accept($1, $2)", name, eventID).Scan(&isNew)
		if err == nil && isNew {
			_, err = tx.Exec(ctx, "insert into ratings_seen (id) values ($1)", ratingID)
		}
		return err
	})

	// These SQLSTATE classes are invalid data, violated constraints and check options, and exceeded limits.
	position := fmt.Sprint(record.Partition, record.Offset)
	var refusal *pgconn.PgError
	if errors.As(err, &refusal) && slices.Contains([]string{"22", "23", "44", "54"}, refusal.Code[:2]) {
		if slices.Contains([]string{"23503", "23505", "54000"}, refusal.Code) && mayRetry(position) {
			return false
		}
		err = kafka.ProduceSync(ctx, deadLetter(record, err)).FirstErr()
	}
	check(err)
	delete(failingSince, position)
	return true
}

func mayRetry(position string) bool {
	if failingSince[position].IsZero() {
		failingSince[position] = time.Now()
	}
	return time.Since(failingSince[position]) < retryFor
}

// decode returns an error if the record is unreadable. Postgres cannot store NUL.
func decode(record *kgo.Record) (eventID, ratingID string, err error) {
	for _, header := range record.Headers {
		if header.Key == "event-id" {
			eventID = string(header.Value)
		}
	}
	if eventID == "" || !utf8.ValidString(eventID) || strings.Contains(eventID, "\x00") {
		return "", "", errors.New("no valid event-id header")
	}
	var payload map[string]any
	if !utf8.Valid(record.Value) || json.Unmarshal(record.Value, &payload) != nil {
		return "", "", errors.New("the payload is not a JSON object")
	}
	ratingID, ok := payload["id"].(string)
	if !ok || strings.Contains(ratingID, "\x00") {
		return "", "", errors.New("no valid id in the payload")
	}
	return eventID, ratingID, nil
}

func deadLetter(record *kgo.Record, reason error) *kgo.Record {
	headers := slices.Concat(record.Headers, []kgo.RecordHeader{
		{Key: "dead-letter-reason", Value: []byte(reason.Error())},
		{Key: "dead-letter-at", Value: []byte(time.Now().UTC().Format(time.RFC3339))},
		{Key: "dead-letter-origin", Value: fmt.Appendf(nil, "%s/%d/%d", record.Topic, record.Partition, record.Offset)},
		{Key: "dead-letter-consumer", Value: []byte(name)},
	})
	return &kgo.Record{Topic: record.Topic + "." + name + ".dlq", Key: record.Key, Value: record.Value, Headers: headers}
}

// check ends the process on an error. After a restart, Kafka delivers the record again.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
