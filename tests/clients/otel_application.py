"""An application with OpenTelemetry's SDK at its defaults, for metric_senders.py. Only the environment configures it."""

import time

from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.logs import SeverityNumber
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider

logs, metrics = LoggerProvider(), MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter())])
logs.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
meter = metrics.get_meter("shop")

with TracerProvider().get_tracer("shop").start_as_current_span("checkout") as span:
    print(f"{span.get_span_context().trace_id:032x}")
    logs.get_logger("shop").emit(
        timestamp=time.time_ns() - 2 * 3600 * 10**9,
        severity_number=SeverityNumber.ERROR,
        body="payment declined:\nZürich",
        attributes={"order.id": "a81f"},
    )
meter.create_counter("shop.orders", "{order}").add(7, {"shop.city": "Zürich"})
meter.create_up_down_counter("shop.stock", "By").add(-3)
latency = meter.create_histogram("shop.latency", "ms")
for duration_ms in 4, 7, 7, 7:
    latency.record(duration_ms)
logs.shutdown()
metrics.shutdown()
