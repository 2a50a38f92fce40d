"""Tests of bucket events against real Kafka, RabbitMQ, NATS, Mosquitto and Redis."""
