// A handler for inbox-receiver. See ../../receiver.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	pool, err := pgxpool.New(context.Background(), os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("POST /events", func(w http.ResponseWriter, r *http.Request) {
		var rating struct{ ID string }
		if json.NewDecoder(r.Body).Decode(&rating) != nil || rating.ID == "" {
			http.Error(w, "the payload has no id", http.StatusUnprocessableEntity)
			return
		}
		err := pgx.BeginFunc(r.Context(), pool, func(tx pgx.Tx) error {
			var isNew bool
			err := tx.QueryRow(r.Context(), "select inbox_accept($1, $2)", os.Getenv("CONSUMER_NAME"), r.Header.Get("ce-id")).Scan(&isNew)
			if err == nil && isNew {
				_, err = tx.Exec(r.Context(), "insert into ratings_seen (id) values ($1)", rating.ID)
			}
			return err
		})
		// SQLSTATE classes 22 and 23 are invalid data and violated constraints.
		if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && (refusal.Code[:2] == "22" || refusal.Code[:2] == "23") {
			http.Error(w, refusal.Message, http.StatusUnprocessableEntity)
		} else if err != nil {
			log.Print(err)
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
