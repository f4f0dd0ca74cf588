"""The shop's pages. A view redirects only after it has stored the visitor's data."""

from uuid import uuid4

from django.core.exceptions import BadRequest
from django.core.files.storage import default_storage
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import redirect, render
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

from shop import jobs, orders, reviews, telemetry


def index(request: HttpRequest) -> HttpResponse:
    context = {"prices": orders.PRICES, "cart": request.session.get("cart", []), "reviews": reviews.published()}
    return render(request, "index.html", context)


@require_POST
def add_to_cart(request: HttpRequest) -> HttpResponse:
    product = request.POST.get("product")
    if product not in orders.PRICES:
        raise BadRequest("no such product")
    request.session["cart"] = [*request.session.get("cart", []), product]
    return redirect("index")


@require_POST
def place_order(request: HttpRequest) -> HttpResponse:
    cart = request.session.pop("cart", [])
    if not cart:
        raise BadRequest("the cart is empty")
    order_id = orders.create(cart)
    jobs.write_receipt.apply_async((order_id,), task_id=order_id)
    telemetry.orders_placed.add(1)
    telemetry.logger.emit(severity_text="INFO", body="order placed", attributes={"order.id": order_id})
    return redirect("order", order_id)


def show_order(request: HttpRequest, order_id: str) -> HttpResponse:
    order = orders.get(order_id)
    if not order:
        raise Http404
    return JsonResponse(order)


@require_POST
def upload_photo(request: HttpRequest) -> HttpResponse:
    photo = request.FILES.get("photo")
    if photo is None:
        raise BadRequest("the photo is missing")
    photo_id = uuid4().hex
    default_storage.save(f"photos/{photo_id}", photo)
    return redirect("photo", photo_id)


def show_photo(request: HttpRequest, photo_id: str) -> HttpResponse:
    try:
        with default_storage.open(f"photos/{photo_id}") as photo:
            return HttpResponse(photo.read(), content_type="image/jpeg")
    except FileNotFoundError:
        raise Http404 from None


@require_POST
def submit_review(request: HttpRequest) -> HttpResponse:
    text = request.POST.get("text")
    if not text:
        raise BadRequest("the review is empty")
    reviews.submit(text)
    return redirect("index")


@csrf_exempt
@require_POST
def sweep(request: HttpRequest) -> HttpResponse:
    """Queues the jobs of overdue orders again. A schedule calls this, and an extra call is harmless.

    A web server may die between an order and its job, and Celery drops a job if the reply to its BRPOP is lost.
    """
    overdue = orders.overdue()
    for order_id in overdue:
        jobs.write_receipt.delay(order_id)
    return JsonResponse({"queued": len(overdue)})
