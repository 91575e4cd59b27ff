FROM debian:trixie-slim
# The Debian release determines the package versions.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl gunicorn python3-flask python3-psycopg \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /app
COPY --chmod=644 app.py .
USER 10001:10001
CMD ["gunicorn", "--bind=0.0.0.0:8000", "--threads=8", "app:app"]
