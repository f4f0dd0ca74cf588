"""Logs and metrics. OpenTelemetry's exporters read the OTEL_* variables themselves."""

from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

logs = LoggerProvider()
logs.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
logger = logs.get_logger("shop")

metrics = MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter())])
orders_placed = metrics.get_meter("shop").create_counter("shop.orders")
